"""Makes `raft run` follow a new release of the project, so that commands run the new code.

docs/internals/releases.md has the guarantees, and follows one release step by step. watch.py is the place to begin.
"""
