"""The classes that a project can put into its MIDDLEWARE setting."""

from raftlog.middleware.conflicts import RetryConflictsMiddleware
from raftlog.middleware.idempotency import Idempotency
from raftlog.middleware.own_writes import ReadYourWrites

__all__ = ["Idempotency", "ReadYourWrites", "RetryConflictsMiddleware"]
