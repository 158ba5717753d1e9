"""Tools for testing a project that uses raftlog. See docs/howto/testing.md."""
