"""The leader's queue of calls, and what waits for them. This is not Raft, but the monitor guards it too."""
