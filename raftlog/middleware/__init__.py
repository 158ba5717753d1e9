"""Middleware for a project's MIDDLEWARE setting."""

from raftlog.middleware.conflicts import RetryConflictsMiddleware
from raftlog.middleware.idempotency import IdempotencyMiddleware
from raftlog.middleware.own_writes import ReadYourWrites

__all__ = ["IdempotencyMiddleware", "ReadYourWrites", "RetryConflictsMiddleware"]
