"""Reads a database from outside its transactions, to compare hosts and to find other programs that write to it."""
