"""Runs the statements that write, in the way that interceptor.py has chosen. Start with writer.py.

docs/internals/sqlite.md explains the special ways under "Insert fast path" and "Statements that every host runs".
"""
