"""Recovery from the loss of a majority or of a database, and moving a database into or out of a cluster.

docs/internals/storage.md explains both, in "Recovering a lost majority" and "Adopting and leaving".
"""
