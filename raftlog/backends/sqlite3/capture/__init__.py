"""Records what a transaction reads and writes, for its log entry. Start with writer.py."""
