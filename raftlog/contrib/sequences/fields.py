"""A model field that draws a number when its row is saved for the first time.

The field draws on the caller's thread, with that thread's connection.
"""

from __future__ import annotations

import datetime
from typing import Any

from django.db import models

from raftlog.contrib.sequences import api
from raftlog.contrib.sequences.api import Restart


class SequenceNumberField(models.BigIntegerField):
    """`number = SequenceNumberField("invoice")`: 1, 2, 3, … The first save must be in a transaction.

    The first save draws the value, unless a fixture or a command with draw() has set one.
    """

    def __init__(
        self, sequence: str, *args: Any, restart: Restart = "never", date_field: str = "", **kwargs: Any
    ) -> None:
        """
        Args:
            sequence: name of the sequence.
            restart: "never", "year", "month", "day". Numbers are unique by default only with "never".
            date_field: the model's field whose date says which year, month or day. Default: now.
        """
        self.sequence = sequence
        self.restart: Restart = restart
        self.date_field = date_field
        kwargs.setdefault("editable", False)
        kwargs.setdefault("unique", restart == "never")
        kwargs.setdefault("blank", True)
        super().__init__(*args, **kwargs)
        api.key_of(sequence, restart, datetime.date(2000, 1, 1))  # raises ValueError for a wrong name or restart

    def deconstruct(self) -> Any:
        name, path, args, kwargs = super().deconstruct()
        kwargs |= {"sequence": self.sequence, "editable": self.editable, "unique": self.unique, "blank": self.blank}
        if self.restart != "never":
            kwargs["restart"] = self.restart
        if self.date_field:
            kwargs["date_field"] = self.date_field
        return name, path, args, kwargs

    def pre_save(self, model_instance: models.Model, add: bool) -> Any:
        value = getattr(model_instance, self.attname)
        if not add or value is not None:
            return value
        at = getattr(model_instance, self.date_field) if self.date_field else None
        value = api.next_number(self.sequence, restart=self.restart, at=at)
        setattr(model_instance, self.attname, value)
        return value
