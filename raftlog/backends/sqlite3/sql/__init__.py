"""Understands SQL: what a statement is, what it reads, and whether it is allowed. Start with statements.py."""
