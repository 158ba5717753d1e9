"""Applies FILE entries to MEDIA_ROOT, independently of the database (rule: files)."""
