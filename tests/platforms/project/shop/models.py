from django.db import models

from raftlog.models import ReplicatedModel


class Order(ReplicatedModel):
    note = models.JSONField()
