"""The application's side of raftlog: proposals, commits, fresh reads, retries and waits."""
