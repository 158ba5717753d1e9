"""Calls that run later, and the schedules of periodic commands."""
