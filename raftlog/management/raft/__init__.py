"""Each module here is one verb of `manage.py raft`, and runs on the main thread. ../commands/raft.py calls it."""
