"""Reads what is defined on a table, apart from its rows, so that `losses.py` can compare the old one with the new one.

Each engine's module describes a table as a list of definitions, and `declared.py` says which of them a model explains.
"""
