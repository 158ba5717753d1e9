"""Backup, restore, recovery from the loss of a majority, and moving a database into or out of a cluster."""
