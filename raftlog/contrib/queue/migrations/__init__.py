"""The migrations that make the table of the task queue."""
