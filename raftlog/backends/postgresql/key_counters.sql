-- name: sequences
-- The name, table and OID of each ascending sequence of the project, and the same with the name that a new table would
-- give it. A sequence is always in the schema of its table.
SELECT DISTINCT
    format('%I.%I', n.nspname, names.name) AS name,
    format('%I.%I', n.nspname, coalesce(t.relname, c.relname)) AS table_name,
    c.oid::bigint AS oid
FROM pg_sequence s
JOIN pg_class c ON c.oid = s.seqrelid
JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_depend d
    ON (d.classid, d.objid, d.refclassid) = ('pg_class'::regclass, c.oid, 'pg_class'::regclass)
    AND d.deptype IN ('a', 'i')
LEFT JOIN pg_class t ON t.oid = d.refobjid
LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (d.refobjid, d.refobjsubid)
CROSS JOIN LATERAL (VALUES (c.relname::text), (t.relname || '_' || a.attname || '_seq')) AS names (name)
WHERE n.nspname !~ '^(pg_|raftlog$|raftlog_replaced_)'
    AND s.seqincrement > 0
    AND NOT s.seqcycle
    AND names.name IS NOT NULL

-- name: tables
SELECT format('%I.%I', n.nspname, c.relname)
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
UNION
SELECT table_name FROM ({{ sequences }}) AS sequences;

-- name: used_sequences
-- The last value for each name.
SELECT name, max(pg_sequence_last_value(oid))
FROM ({{ sequences }}) AS sequences
WHERE CASE WHEN has_sequence_privilege(oid::oid, 'SELECT, USAGE') THEN pg_sequence_last_value(oid) IS NOT NULL END
GROUP BY name;

-- name: lagging_sequence
-- The name of a sequence and its new position, unless it has passed the key.
SELECT seqrelid::regclass::text, least(%(key)s, seqmax)
FROM pg_sequence
WHERE seqrelid = %(oid)s::oid
    AND coalesce(pg_sequence_last_value(seqrelid), seqstart - 1) < least(%(key)s, seqmax);

-- name: own_schema
-- The views are in the schema of raftlog's tables.
SELECT quote_ident(n.nspname)
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r' AND n.nspname !~ '^raftlog_replaced_'
ORDER BY c.oid
LIMIT 1;

-- name: view_definitions
-- Unlike the views' rows, this needs no privilege.
SELECT c.relname::text, pg_get_viewdef(c.oid)
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname IN ('{{ used_keys }}', '{{ new_tables }}') AND c.relkind = 'v' AND n.nspname !~ '^raftlog_replaced_';
