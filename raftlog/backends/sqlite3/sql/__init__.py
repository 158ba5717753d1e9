"""Analyses SQL: what a statement is, which tables it reads, and whether it is allowed. Start with statements.py."""
