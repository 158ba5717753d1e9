"""The subcommands of `manage.py raft` that this part adds."""
