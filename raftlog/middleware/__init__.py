"""Middleware for a project's MIDDLEWARE setting."""

from raftlog.middleware.actor import ActorMiddleware
from raftlog.middleware.conflicts import RetryConflictsMiddleware
from raftlog.middleware.unavailable import ServiceUnavailableMiddleware

__all__ = ["ActorMiddleware", "RetryConflictsMiddleware", "ServiceUnavailableMiddleware"]
