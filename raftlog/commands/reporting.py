"""Reports the unexpected exception of a command or a hook to the log and to Sentry.

Sentry learns of a view's exception from `got_request_exception`, whose receivers expect a request. Since version 3, it
ignores log records by default. It is therefore called directly, if the project has imported it.
"""

from __future__ import annotations

import logging
import sys
from contextlib import suppress
from types import TracebackType

logger = logging.getLogger("raftlog.commands")


def report_exception(
    message: str, error: BaseException, frames: TracebackType | None, fields: dict[str, object], shown: str = ""
) -> None:
    """Log `message` with `exc_info`. If `shown` is given, the record's text has that instead of the exception."""
    exc_info = (type(error), error, frames)
    if (sentry := sys.modules.get("sentry_sdk")) is not None:
        with suppress(Exception):  # the log must get its record
            sentry.capture_exception(exc_info)  # if Sentry reads the record too, it discards the duplicate
    if logger.isEnabledFor(logging.ERROR):
        path, line, function, _ = logger.findCaller(stacklevel=2)
        record = logger.makeRecord(logger.name, logging.ERROR, path, line, message, (), exc_info, function, fields)
        record.exc_text = shown or None
        logger.handle(record)
