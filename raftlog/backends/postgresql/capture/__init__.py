"""Records a transaction's rows, sequences and notifications for its entry. Start with changes.py.

docs/internals/postgresql.md explains this under "Capture", "Net changes", "Sequences" and "Notifications".
"""
