"""Runs the statements that write, in the way that interceptor.py has chosen. Start with writer.py."""
