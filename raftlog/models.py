"""The models of raftlog: its own tables, and ReplicatedModel, the base of models that raftlog.routers replicates."""

from django.db import models

from raftlog.state_machine.metadata.tables import AppliedIndex, IdempotencyKey

__all__ = ["AppliedIndex", "Cluster", "IdempotencyKey", "ReplicatedModel"]


class ReplicatedModel(models.Model):
    """Base of the models that raftlog.routers.ReplicatedRouter puts into the replicated alias. It has no field."""

    class Meta:
        abstract = True


class Cluster(AppliedIndex):
    """The cluster, for the admin. It has no rows of its own. Permissions and the admin's history refer to it."""

    class Meta:
        proxy = True
        app_label = "raftlog"
        verbose_name = "cluster"
        verbose_name_plural = "cluster"
        default_permissions = ("view",)
        permissions = (
            ("change_members", "Can add, promote, demote, replace and remove members"),
            ("transfer_leadership", "Can hand leadership over"),
            ("view_log", "Can see the log's entries with their values"),
            ("run_digest", "Can compare the rows of all nodes"),
        )
