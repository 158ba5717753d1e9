"""Connects to a PostgreSQL server: the parameters, and the kinds of connection that raftlog opens for itself."""
