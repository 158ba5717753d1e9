"""Database snapshots and their transfer between nodes, log compaction, and recovery of a lost database."""
