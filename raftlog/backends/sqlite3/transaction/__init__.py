"""A transaction, from its BEGIN to its entry in the log. Start with lifecycle.py."""
