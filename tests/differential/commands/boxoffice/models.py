from django.db import models


class Event(models.Model):  # noqa: DJ008
    stock = models.PositiveIntegerField()


class Ticket(models.Model):  # noqa: DJ008
    event = models.ForeignKey(Event, models.CASCADE)
    seat = models.IntegerField()

    class Meta:
        unique_together = [("event", "seat")]
