"""The project under test. It is a top-level package for its processes, so that it works with any checkout."""
