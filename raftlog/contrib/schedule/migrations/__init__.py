"""The migrations that make the tables of scheduled jobs."""
