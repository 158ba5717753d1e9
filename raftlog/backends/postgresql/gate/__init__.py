"""The gate that admits a transaction on the primary, and the ways to end one. Start with gate.py."""
