"""Replicated uploads, from the storage backend to each host's MEDIA_ROOT (rule: files). Start with storage.py."""
