-- name: final_state
-- Returns a FinalState.
SELECT
    current_setting('raftlog.capture'),
    sequences,
    counts,
    raftlog.schema_version(),
    current_setting('transaction_isolation'),
    current_setting('transaction_read_only')::boolean
FROM raftlog.transaction_effects();
