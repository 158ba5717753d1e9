"""The subcommands of `manage.py raft` for tasks."""
