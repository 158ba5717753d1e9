"""The application side of raftlog: proposals, commits, consistent reads, retries and the change feed."""
