"""Mails the lasting problems of `raft status` to ADMINS (docs/howto/monitoring.md)."""
