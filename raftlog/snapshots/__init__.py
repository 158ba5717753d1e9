"""Snapshots of the database between nodes, compaction of the log, and the healing of a lost database."""
