"""Raft: the algorithm, its log, its threads and its connections. Only transport/ uses Django, through Channels."""
