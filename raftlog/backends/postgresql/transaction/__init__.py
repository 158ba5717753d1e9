"""A transaction, from its BEGIN on the primary's server to its entry in the log. Start with lifecycle.py."""
