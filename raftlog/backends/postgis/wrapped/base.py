"""The application's own backend, on top of raftlog's."""

from raftlog.backends.derived import wrapped_backend
from raftlog.backends.postgis import base

DatabaseWrapper = wrapped_backend(base.DatabaseWrapper)
