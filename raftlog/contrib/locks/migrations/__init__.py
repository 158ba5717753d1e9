"""Migrations of the locks app."""
