"""Collects the members' status, and explains what is wrong and how to fix it. Start with collect.py."""
