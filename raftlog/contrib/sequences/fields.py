"""A model field that draws a number when its row is saved for the first time.

The field draws on the caller's thread, with that thread's connection.
"""

from __future__ import annotations

import datetime
from typing import Any

from django.db import models, router, transaction

from raftlog.contrib.sequences import api
from raftlog.contrib.sequences.api import Restart
from raftlog.contrib.sequences.models import Sequence


class _Drawn:
    """A number that a field has drawn, as a hook of on_commit(). Django drops the hook at a rollback."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._is_committed = False  # changes: Django, by calling the hook
        self._using = router.db_for_write(Sequence)
        # The hook keeps its position, since the rollback of a savepoint drops only the newest hooks.
        self._position = len(transaction.get_connection(self._using).run_on_commit)
        transaction.on_commit(self, self._using)

    def __call__(self) -> None:
        self._is_committed = True

    def is_rolled_back(self) -> bool:
        hooks = transaction.get_connection(self._using).run_on_commit
        is_pending = self._position < len(hooks) and hooks[self._position][1] is self
        return not (self._is_committed or is_pending)


class SequenceNumberField(models.BigIntegerField):
    """`number = SequenceNumberField("invoice")`: 1, 2, 3, … The first save must be in a transaction.

    The first save draws the value, unless a fixture or a command with draw() has set one. After a rollback or a
    conflict the next save draws again, since another row may have got the number.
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
        notes, name = vars(model_instance._state), f"raftlog_drawn_{self.attname}"
        is_void = name in notes and notes[name].number == value and notes[name].is_rolled_back()
        if not add or (value is not None and not is_void):
            return value
        at = getattr(model_instance, self.date_field) if self.date_field else None
        value = api.next_number(self.sequence, restart=self.restart, at=at)
        notes[name] = _Drawn(value)
        setattr(model_instance, self.attname, value)
        return value
