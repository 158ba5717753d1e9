"""Durable storage for the Raft log, term and vote. This package uses neither Django nor threads.

Start with `open_storage()` in storage.py. interface.py states the durability guarantees and data_directory.py lists the
files. record.py and segment.py specify the binary format, and recovery.py describes crash recovery.
"""
