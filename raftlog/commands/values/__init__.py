"""Encodes the arguments, results and exceptions of commands, and restores them by their annotations."""
