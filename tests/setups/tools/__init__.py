"""A project's own tests, which test_guarantees.py runs beside that project's real cluster."""
