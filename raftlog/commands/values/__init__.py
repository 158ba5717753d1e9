"""Encodes the arguments, results and exceptions of commands, and restores them by their annotations.

"Stored values" in docs/internals/commands.md explains how one release reads the values of another.
"""
