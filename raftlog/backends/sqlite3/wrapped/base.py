"""The application's own backend, on top of raftlog's. The vendor is in the name because applications look for it."""

from raftlog.backends.derived import wrapped_backend
from raftlog.backends.sqlite3 import base

DatabaseWrapper = wrapped_backend(base.DatabaseWrapper)
