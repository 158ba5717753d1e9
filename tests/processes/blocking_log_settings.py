"""Settings of a project with two more handlers on the root logger: one saves rows, and the other never returns."""

import contextlib
import logging
import threading
import uuid

from django.apps import apps
from django.db import DatabaseError
from django.utils import timezone

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import LOGGING


class TableHandler(logging.Handler):
    def emit(self, record):
        with contextlib.suppress(DatabaseError):
            lines = apps.get_model("sessions", "Session").objects
            lines.create(session_key=uuid.uuid4().hex, session_data=record.getMessage(), expire_date=timezone.now())


class HangingHandler(logging.Handler):
    def emit(self, record):
        threading.Event().wait()


LOGGING = LOGGING | {
    "handlers": LOGGING["handlers"] | {"table": {"()": TableHandler}, "collector": {"()": HangingHandler}},
    "root": {"handlers": ["table", "collector"], "level": "INFO"},
}
