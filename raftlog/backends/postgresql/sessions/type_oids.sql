-- name: type_oids
-- The OIDs of a type and of its array. The last row is for the type that the search path finds.
SELECT oid::bigint, typarray::bigint
FROM pg_type
WHERE typname = %s
ORDER BY pg_type_is_visible(oid);
