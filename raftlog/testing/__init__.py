"""Tools for the tests of a project: see docs/howto/testing.md."""
