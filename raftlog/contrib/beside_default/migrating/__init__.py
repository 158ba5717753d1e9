"""Keeps each migration in the database of its models, also if those have since been deleted or moved."""
