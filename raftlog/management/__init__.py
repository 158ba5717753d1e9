"""`manage.py raft`: the command is in commands/, its subcommands are in raft/, and their shared helpers are here."""
