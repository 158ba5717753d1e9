"""Copies a log record so that it keeps no frame, variable or large object alive while it waits (log_queues.py).

The standard QueueHandler reduces an exception to text, but AdminEmailHandler and error trackers read `exc_info`. The
copy therefore has an exception and a traceback of its own, whose frames have the same places and no variables.
"""

import copy
import datetime
import logging
import numbers
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from itertools import islice
from types import FrameType, FunctionType, TracebackType
from typing import Any, Final, NamedTuple
from uuid import UUID

MAX_TEXT: Final = 30_000  # characters of one value
MAX_ITEMS: Final = 1_000  # in all collections of one record
MAX_DEPTH: Final = 20  # of collections, and of the causes of an exception
VALUE_SIZE: Final = 64  # bytes, roughly, of a small value or of an entry of a traceback
OMITTED: Final = " […] "
_KEPT_TYPES: Final = (type(None), numbers.Number, type, Enum, UUID, datetime.date, datetime.time, datetime.timedelta)


class DetachedRecord(NamedTuple):
    record: logging.LogRecord
    size: int  # bytes, roughly


def detach(record: logging.LogRecord) -> DetachedRecord:
    """Return a copy of a log record that keeps no frame, variable or large object alive, with its size.

    The original is unchanged, because other handlers get it too, and its exception may still be propagating.
    """
    copier, detached = _Copier(), copy.copy(record)
    vars(detached).update({name: copier.copy(value) for name, value in vars(record).items() if name != "exc_info"})
    if record.exc_info and (error := record.exc_info[1]) is not None:
        error = copier.exception(error)
        error.__traceback__ = copier.frames(record.exc_info[2])
        detached.exc_info = (type(error), error, error.__traceback__)
    # Error trackers group by the template, so it stays unless the copied arguments give another text.
    if record.args and _message_of(detached) != (message := record.getMessage()):
        detached.msg, detached.args = copier.copy(message), ()
    return DetachedRecord(detached, copier.size)


class _Copier:
    """Copies the values of one record. An object of any other type than those below becomes its text."""

    def __init__(self) -> None:
        self.size = 0
        self._items_left = MAX_ITEMS
        self._exceptions: dict[int, BaseException] = {}  # the copies, by the originals' IDs

    def copy(self, value: Any, depth: int = 0) -> Any:
        self.size += VALUE_SIZE
        if isinstance(value, _KEPT_TYPES):
            return value
        if depth > MAX_DEPTH:
            return OMITTED
        if isinstance(value, BaseException):
            return self.exception(value, depth)
        if isinstance(value, TracebackType):
            return self.frames(value)
        if isinstance(value, dict):
            return {self.copy(key, depth + 1): self.copy(each, depth + 1) for key, each in self._take(value.items())}
        if type(value) in (list, tuple):
            return type(value)(self.copy(each, depth + 1) for each in self._take(value))
        text = value[:MAX_TEXT] if isinstance(value, bytes) else _shortened(_text_of(value))
        self.size += len(text)
        return text

    def _take[T](self, items: Iterable[T]) -> list[T]:
        taken = list(islice(items, self._items_left))
        self._items_left -= len(taken)
        return taken

    def exception(self, error: BaseException, depth: int = 0) -> BaseException:
        if id(error) in self._exceptions:
            return self._exceptions[id(error)]
        copied = self._of_same_class(error, depth)
        if copied is None:
            copied = self._stand_in(error)
        self._exceptions[id(error)] = copied
        copied.__traceback__ = self.frames(error.__traceback__)
        if hasattr(error, "__notes__"):
            vars(copied)["__notes__"] = self.copy(error.__notes__, depth + 1)
        if depth < MAX_DEPTH:
            if error.__cause__ is not None:
                copied.__cause__ = self.exception(error.__cause__, depth + 1)
            if error.__context__ is not None:
                copied.__context__ = self.exception(error.__context__, depth + 1)
        copied.__suppress_context__ = error.__suppress_context__
        return copied

    def _of_same_class(self, error: BaseException, depth: int) -> BaseException | None:
        """Return a copy of an exception with the same class and text.

        Return None if the class needs more than its arguments and simple attributes to give that text.
        """
        kind = type(error)
        with suppress(Exception):  # the project's class may raise anything
            if isinstance(error, BaseExceptionGroup):
                members = self.copy(error.exceptions, depth)
                return BaseExceptionGroup.__new__(type(error), self.copy(error.message), members)
            if isinstance(error, OSError) and error.errno is not None:
                details = (error.errno, error.strerror, error.filename, None, error.filename2)
                copied: BaseException = OSError(*self.copy(details, depth))
            else:
                copied = kind.__new__(kind)
                copied.args = self.copy(error.args, depth)
            for name, value in vars(error).items():
                is_simple = isinstance(value, (*_KEPT_TYPES, str))
                vars(copied)[name] = self.copy(value) if is_simple else None
            copied.__traceback__ = None  # a frozen dataclass refuses this
            if type(copied) is kind and str(copied) == str(error):
                return copied
        return None

    def _stand_in(self, error: BaseException) -> BaseException:
        kind = type(error)
        return _class_named(kind.__module__, kind.__qualname__)(self.copy(_text_of(error)))

    def frames(self, original: TracebackType | None) -> TracebackType | None:
        copied = None
        for frame, line in reversed(list(traceback.walk_tb(original))):
            code, module = frame.f_code, str(frame.f_globals.get("__name__", ""))
            line = max(line or 0, 0)
            copied = TracebackType(copied, _empty_frame(module, code.co_filename, code.co_name, line), 0, line)
            self.size += VALUE_SIZE
        return copied


@lru_cache(maxsize=256)
def _class_named(module: str, qualified_name: str) -> type[Exception]:
    attributes = {"__module__": module, "__qualname__": qualified_name}
    return type(qualified_name.rpartition(".")[2], (Exception,), attributes)


def _generator() -> Iterator[None]:
    yield


@lru_cache(maxsize=4096)
def _empty_frame(module: str, path: str, function: str, line: int) -> FrameType:
    """Return a frame that has this location, but no variables and no caller.

    It is the frame of a generator that has not started, because any other frame refers to its caller's.
    """
    code = _generator.__code__.replace(co_filename=path, co_name=function, co_qualname=function, co_firstlineno=line)
    frame: FrameType = FunctionType(code, {"__name__": module, "__file__": path})().gi_frame
    return frame


def _message_of(record: logging.LogRecord) -> str | None:
    with suppress(TypeError, ValueError, KeyError):
        return record.getMessage()
    return None


def _text_of(value: object) -> str:
    with suppress(Exception):  # the project's class may raise anything
        return str(value)
    return f"<{type(value).__name__}>"


def _shortened(text: str) -> str:
    """Cut the middle out of a text that is longer than MAX_TEXT.

    Both ends are kept, because the last lines of a traceback matter most.
    """
    return text if len(text) <= MAX_TEXT else text[: MAX_TEXT // 2] + OMITTED + text[-MAX_TEXT // 2 :]
