"""The tables and functions that raftlog keeps in the database, and who owns them. Start with setup.py."""
