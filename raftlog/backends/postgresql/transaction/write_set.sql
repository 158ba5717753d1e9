-- name: final_state
-- Returns a FinalState.
SELECT
    raftlog.flush(),
    sequences,
    counts,
    raftlog.schema_version(),
    current_setting('transaction_isolation'),
    current_setting('transaction_read_only')::boolean
FROM raftlog.transaction_effects();
