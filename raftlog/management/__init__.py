"""`manage.py raft`: the command is in commands/, its verbs are in raft/, and their shared helpers are here."""
