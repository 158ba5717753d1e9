"""What raftlog adds to PostgreSQL's own locks: the primary's gate, and priority for the state machine."""
