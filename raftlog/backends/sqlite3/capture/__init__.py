"""Records what a transaction writes, for its log entry. Start with triggers.py."""
