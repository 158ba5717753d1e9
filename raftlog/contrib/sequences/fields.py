"""A model field that allocates a number when its row is first saved."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

from django.db import models, transaction

from raftlog.contrib.sequences import api
from raftlog.contrib.sequences.api import Restart

# Django's fields are generic only in django-stubs.
if TYPE_CHECKING:
    _BigIntegerField = models.BigIntegerField[int | None, int]
else:
    _BigIntegerField = models.BigIntegerField


class _Allocated:
    """An allocated number, registered as an on_commit() hook to detect a rollback, at which Django drops the hook."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._is_committed = False
        self._using = api.database()
        # The hook keeps its position, because rolling back a savepoint drops only the newest hooks.
        self._position = len(transaction.get_connection(self._using).run_on_commit)
        transaction.on_commit(self, self._using)

    def __call__(self) -> None:
        self._is_committed = True

    def is_rolled_back(self) -> bool:
        hooks = transaction.get_connection(self._using).run_on_commit
        is_pending = self._position < len(hooks) and hooks[self._position][1] is self
        return not (self._is_committed or is_pending)


class SequenceNumberField(_BigIntegerField):
    """A field that numbers its rows 1, 2, 3, … without gaps: `number = SequenceNumberField("invoice")`.

    The first save, which must be in a transaction, allocates the number unless one is already set, for example by a
    fixture. After a rollback or a conflict the next save allocates again, because another row may have
    taken it.

    Args:
        sequence: The name of the sequence.
        restart: Start again at 1 every "year", "month" or "day". The field is unique by default only with "never".
        date_field: The model field whose date selects the year, month or day. Defaults to the current date.

    Raises:
        ValueError: `sequence` or `restart` is invalid.
    """

    def __init__(
        self, sequence: str, *args: Any, restart: Restart = "never", date_field: str = "", **kwargs: Any
    ) -> None:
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
        notes, name = vars(model_instance._state), f"raftlog_allocated_{self.attname}"
        is_void = name in notes and notes[name].number == value and notes[name].is_rolled_back()
        if not add or (value is not None and not is_void):
            return value
        at = getattr(model_instance, self.date_field) if self.date_field else None
        value = api.next_number(self.sequence, restart=self.restart, at=at)
        notes[name] = _Allocated(value)
        setattr(model_instance, self.attname, value)
        return value
