"""raftlog's own models, and ReplicatedModel, the base class for use with raftlog.routers."""

from django.db import models

from raftlog.apply.metadata.tables import (  # noqa: F401 (this app's models)
    AppliedIndex,
    IdempotencyKey,
    Schedule,
    ScheduledCall,
    SuspectCall,
)

__all__ = ["ReplicatedModel"]


class ReplicatedModel(models.Model):
    """Abstract base class of the models that `ReplicatedRouter` stores in the replicated database. Adds no fields."""

    class Meta:
        abstract = True


class Cluster(AppliedIndex):
    """Represents the cluster in the admin. It has no rows, but permissions and the admin's history refer to it."""

    class Meta:
        proxy = True
        app_label = "raftlog"
        verbose_name = "cluster"
        verbose_name_plural = "cluster"
        default_permissions = ("view",)
        permissions = (
            ("change_members", "Can add, promote, demote, replace and remove members"),
            ("transfer_leadership", "Can transfer leadership"),
            ("view_log", "Can view log entries"),
            ("read_arguments", "Can read the arguments and results of commands"),
            ("run_digest", "Can compare the rows of all nodes"),
        )
