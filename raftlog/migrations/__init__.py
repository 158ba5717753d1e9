"""The migrations make only the table of IdempotencyKey. state_machine/metadata/tables.py makes raftlog's other tables."""
