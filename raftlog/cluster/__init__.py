"""Inspects the cluster from the outside: queries its nodes, reports on their health and describes log entries."""
