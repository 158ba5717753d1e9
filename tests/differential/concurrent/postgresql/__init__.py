"""The concurrent differential test on PostgreSQL at READ COMMITTED, with real nodes and a process for each client."""
