"""Migrations create raftlog's ordinary tables. apply/metadata/tables.py creates the others."""
