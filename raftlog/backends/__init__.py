"""Database backends for Django: they capture the rows that a transaction changes, and propose them to the log."""
