from django.db import models

from raftlog.models import ReplicatedModel


class Wallet(ReplicatedModel):
    owner = models.SlugField(primary_key=True)
    balance = models.BigIntegerField(default=0)

    def __str__(self):
        return self.owner
