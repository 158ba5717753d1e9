"""A seeded simulation of backups, archiving and restores, for test_cycle.py."""
