"""Adds, removes and replaces members, and keeps track of their addresses."""
