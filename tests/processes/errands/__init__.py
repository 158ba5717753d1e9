"""The commands and settings of test_postgresql_commands.py."""
