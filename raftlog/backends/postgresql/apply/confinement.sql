-- name: run_confined_function
-- It has no search_path of its own, because the statement needs that of its origin. EXECUTE rejects a text that ends
-- with SELECT INTO, and a cursor that stayed open would run the rest of its query as the node.
CREATE FUNCTION raftlog.run_confined(statement text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    EXECUTE pg_catalog.concat(statement, E'\n; CLOSE ALL');
END $$;
