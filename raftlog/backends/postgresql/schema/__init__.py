"""Table schemas, schema changes, and the objects that raftlog keeps in the database (setup.py)."""
