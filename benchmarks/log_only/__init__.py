"""Nodes that apply nothing, to measure and test the log alone. Their settings are in settings.py."""
