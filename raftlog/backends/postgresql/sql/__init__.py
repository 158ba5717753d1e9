"""Understands SQL: what a statement is, and whether every host can repeat it. Start with statements.py."""
