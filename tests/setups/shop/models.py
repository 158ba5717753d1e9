from django.db import models

from raftlog.models import ReplicatedModel


class Account(ReplicatedModel):
    balance = models.IntegerField(default=5000)
    seen_at = models.DateTimeField(null=True)


class Note(models.Model):
    """Always in the default database."""

    text = models.CharField(max_length=100)


def balance(account):
    return Account.objects.get(pk=account).balance


def on_delete(**kwargs):
    """With a receiver for all models, as for a search index, delete() first selects its rows."""


models.signals.post_delete.connect(on_delete)
