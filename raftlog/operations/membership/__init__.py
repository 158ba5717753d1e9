"""Adds, removes and replaces members, and keeps track of their addresses.

"Membership changes" in docs/internals/raft.md explains how the leader carries out a change.
"""
