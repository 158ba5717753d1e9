"""Registers gate() on SQLite, where its state is a file beside the database. PostgreSQL keeps it in a comment."""

import threading
import time
from functools import partial
from pathlib import Path

from django.apps import AppConfig
from django.db.backends.signals import connection_created

from raftlog.apply import held
from tests.processes.gate import REJECTS, WAITS


def gate(state: Path) -> bool:
    """Affects only the state-machine thread, so a write succeeds locally and is proposed."""
    while threading.current_thread().name.endswith("-apply") and state.exists():
        value = state.read_text()
        if value == str(REJECTS):
            raise ValueError
        if value != str(WAITS):
            break
        time.sleep(0.02)
    return True


def register(connection, **kwargs):
    if connection.vendor == "sqlite":
        state = Path(connection.settings_dict["NAME"]).with_name("gate")
        connection.connection.create_function("gate", 0, partial(gate, state))


class GateConfig(AppConfig):
    name = "tests.processes.gate"

    def ready(self):
        connection_created.connect(register)
        held.REFUSAL_RETRY = 0.2
