"""Looks at the cluster from outside: asks its nodes, reports on their health, and describes entries of the log."""
