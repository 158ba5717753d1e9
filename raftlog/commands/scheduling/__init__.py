"""Calls that run later, and the schedules of periodic commands.

"Scheduled calls" and "Periodic commands" in docs/internals/commands.md explain how each call takes effect once.
"""
