"""Migrations of the sequences app."""
