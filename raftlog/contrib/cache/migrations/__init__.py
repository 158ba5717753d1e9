"""The migrations that make the tables of the cache."""
