"""SQL as text: what a statement is, and how values and rows are written. Start with statements.py."""
