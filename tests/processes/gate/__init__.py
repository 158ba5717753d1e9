"""An app for test_rejected_entries.py. Its SQL function gate() makes one host's database reject or delay entries."""

OPEN, REJECTS, WAITS = 1, 2, 3
