"""The leader's queue of calls, and what waits for them. This is not Raft, but the monitor guards it too.

"Sharing the command worker" in docs/internals/commands.md explains how the queue divides that worker's time between
commands, and when it refuses a call.
"""
