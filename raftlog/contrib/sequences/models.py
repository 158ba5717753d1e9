"""Stores the last used number of each sequence and period."""

from __future__ import annotations

from django.db import models

from raftlog.models import ReplicatedModel


class Sequence(ReplicatedModel):
    """One counter. Only api.py changes it, in the transaction or the command that allocates or resets a number."""

    # "invoice", or "invoice:2026" if it restarts every year.
    key: models.CharField[str, str] = models.CharField(max_length=150, primary_key=True)
    # The next number is one more. Only reset() can lower it or leave a gap.
    last: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)

    class Meta:
        ordering = ["key"]

    def __str__(self) -> str:
        return f"{self.key}: {self.last}"
