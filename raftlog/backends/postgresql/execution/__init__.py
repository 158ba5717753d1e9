"""Runs the statements that interceptor.py has routed, with one module for each way to run them.

docs/internals/postgresql.md explains the main ones under "Connections and statements".
"""
