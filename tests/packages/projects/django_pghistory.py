"""Triggers that write each change of a row into a table of events, forbid deleting, or delete softly."""

import pghistory
import pgtrigger
from django.db import models


@pghistory.track()
class Tracked(models.Model):
    name = models.CharField(max_length=50)
    amount = models.IntegerField(default=0)


class Kept(models.Model):
    name = models.CharField(max_length=50)
    is_active = models.BooleanField(default=True)

    class Meta:
        triggers = [pgtrigger.SoftDelete(name="soft_delete", field="is_active")]


class Guarded(models.Model):
    name = models.CharField(max_length=50)

    class Meta:
        triggers = [
            pgtrigger.Protect(name="protect", operation=pgtrigger.Delete, condition=pgtrigger.Q(old__name="kept")),
            pgtrigger.ReadOnly(name="read_only", fields=["name"]),
        ]


def use():
    with pghistory.context(user=1, reason="the context is sent beside the statements"):
        tracked = Tracked.objects.create(name="a")
        Tracked.objects.filter(pk=tracked.pk).update(amount=models.F("amount") + 5)
    with pgtrigger.ignore("project_app.Guarded:protect"):
        Guarded.objects.create(name="kept").delete()
    Kept.objects.create(name="b").delete()
    assert Kept.objects.filter(name="b", is_active=False).exists()
    assert [event.pgh_context.metadata["user"] for event in Tracked.pgh_event_model.objects.filter(name="a")] == [1, 1]
