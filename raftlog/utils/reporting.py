"""Reports an unexpected exception of the project's code, such as a command or a hook, to the log and to Sentry.

Sentry learns of a view's exception from `got_request_exception`, whose receivers expect a request. Since version 3, it
ignores log records by default. It is therefore called directly, if the project has imported it.
"""

import logging
import sys
import traceback
from contextlib import suppress
from types import TracebackType


def report_exception(
    logger: logging.Logger,
    message: str,
    error: BaseException,
    *,
    extra: dict[str, object],
    frames: TracebackType | None = None,
    shown: str = "",
) -> None:
    """Log `message` with `exc_info`, and with `frames` if they differ from the exception's own.

    The record's text has `shown`, or else the traceback without the exception's message, which may quote an argument or
    a row (rule: secrets).
    """
    frames = frames or error.__traceback__
    exc_info = (type(error), error, frames)
    if (sentry := sys.modules.get("sentry_sdk")) is not None:
        with suppress(Exception):  # the log must get its record
            sentry.capture_exception(exc_info)  # if Sentry reads the record too, it discards the duplicate
    if logger.isEnabledFor(logging.ERROR):
        path, line, function, _ = logger.findCaller(stacklevel=2)
        record = logger.makeRecord(logger.name, logging.ERROR, path, line, message, (), exc_info, function, extra)
        record.exc_text = shown or _without_message(error, frames)
        logger.handle(record)


def _without_message(error: BaseException, frames: TracebackType | None) -> str:
    name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
    return "".join(["Traceback (most recent call last):\n", *traceback.format_tb(frames), name])
