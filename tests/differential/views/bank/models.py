from django.db import models

from raftlog.models import ReplicatedModel


class Columns(models.Model):
    balance = models.IntegerField(default=0)
    friends = models.ManyToManyField("self", symmetrical=False, blank=True)

    class Meta:
        abstract = True

    def __str__(self):
        return str(self.pk)


class Account(Columns, ReplicatedModel):
    pass


class Twin(Columns):
    """Takes the place of Account in the control."""


class Visit(Columns):
    """Local on both sides."""
