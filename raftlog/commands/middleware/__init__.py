"""Command middleware carries a caller's context, such as its language or tenant, to the command worker.

"Caller's context" in docs/internals/commands.md explains the rules.
"""
