from django.db import models

from raftlog.models import ReplicatedModel


class Event(ReplicatedModel):
    stock = models.PositiveIntegerField()


class Ticket(ReplicatedModel):
    event = models.ForeignKey(Event, models.CASCADE)
    seat = models.IntegerField()

    class Meta:
        unique_together = [("event", "seat")]
