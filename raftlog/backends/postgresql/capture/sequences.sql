-- name: position_of
-- Like SELECT from the sequence, but usually without planning a query.
CREATE OR REPLACE FUNCTION raftlog.position_of(id regclass, OUT last bigint, OUT is_called boolean)
{{ options }} AS $$
BEGIN
    last := pg_sequence_last_value(id);
    is_called := last IS NOT NULL;
    IF NOT is_called THEN
        EXECUTE format('SELECT last_value, is_called FROM %s', id) INTO last, is_called;
    END IF;
END $$;

-- name: move_sequence
-- Entries are not in the order in which their positions were read, so a sequence normally only moves forward.
CREATE OR REPLACE FUNCTION raftlog.move_sequence(name text, last bigint, is_called boolean, may_go_back boolean)
RETURNS void
{{ options }} AS $$
BEGIN
    PERFORM setval(seqrelid, least(greatest($2, seqmin), seqmax), $3)
    FROM pg_sequence, raftlog.position_of(seqrelid) p
    WHERE seqrelid = to_regclass(name)
        AND (
            may_go_back
            OR seqcycle
            -- The new position is further in the sequence's direction than its present one.
            OR ($2 * sign(seqincrement::numeric), $3) > (p.last * sign(seqincrement::numeric), p.is_called)
        );
END $$;
