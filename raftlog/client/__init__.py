"""The application's side of raftlog: proposals, commits, fresh reads, retries and waits.

docs/internals/reads.md explains fresh reads. "Applied once" and "Retries" in docs/internals/commands.md explain client
sessions and what happens after a conflict.
"""
