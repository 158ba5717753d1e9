"""The migrations that make the tables of locks."""
