"""The migrations make only the table of IdempotencyKey. state_machine/tables.py makes raftlog's other tables."""
