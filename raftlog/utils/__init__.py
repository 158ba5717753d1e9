"""Helpers that every other package may use: the clock, forks, logging and redaction."""
