"""The primary: choosing it, watching its transactions, and replacing it when it fails. Start with supervisor.py.

docs/internals/postgresql.md explains this under "Primary", "Primary health" and "Dead nodes".
"""
