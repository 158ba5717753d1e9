"""Tables of the cache: its entries, and how many there are. Only the commands of commands.py write them."""

from __future__ import annotations

from typing import Any

from django.db import models

from raftlog.models import ReplicatedModel

LOCATION_LENGTH = 50
KEY_LENGTH = 500


class Entry(ReplicatedModel):
    """A key of a cache. Its value is a number, or serialized bytes."""

    # "<location>:<key>", the key as make_key() has it.
    name: models.CharField[str, str] = models.CharField(max_length=LOCATION_LENGTH + 1 + KEY_LENGTH, primary_key=True)
    location: models.CharField[str, str] = models.CharField(max_length=LOCATION_LENGTH)
    # Invariant: exactly one of `number` and `data` is NULL.
    number: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    data: models.BinaryField[Any, Any] = models.BinaryField(null=True)
    # Microseconds since the epoch, by log time; NULL: never.
    expires_at: models.BigIntegerField[int | None, int | None] = models.BigIntegerField(null=True)
    # Index of the log entry that last set, touched or incremented the key. Culling begins with the lowest.
    written: models.BigIntegerField[int, int] = models.BigIntegerField()

    class Meta:
        verbose_name = "cache entry"
        verbose_name_plural = "cache entries"

    def __str__(self) -> str:
        return self.name


class Size(ReplicatedModel):
    """How many entries a location has, because counting at each write is slow. Culling counts anew."""

    location: models.CharField[str, str] = models.CharField(max_length=LOCATION_LENGTH, primary_key=True)
    entries: models.BigIntegerField[int, int] = models.BigIntegerField()

    def __str__(self) -> str:
        return f"{self.location}: {self.entries}"
