"""The subcommands of `manage.py raft`, one per module. See ../commands/raft.py for the interface."""
