"""What a module for one application provides."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.applications.client import Client


@dataclass(frozen=True)
class Application:
    name: str
    requirements: Sequence[str]  # pinned; the first is the application
    settings: str  # the source of its settings module, in which HOST is the host's directory
    prepare: str  # code for `manage.py shell`, which runs once after the migrations and after the users are created
    visit: Callable[[Client, str], None]  # one round of one client, which gets a unique name for what it creates
    stored: str  # a query for the names of everything that the clients have stored
    invariants: Mapping[str, str] = field(default_factory=dict)  # a violation -> a query for the rows that show it
    # The same, for what a crash of the application can violate on any database. Not checked after a kill.
    invariants_without_failures: Mapping[str, str] = field(default_factory=dict)
    wsgi: str = ""
    web_program: str = "gunicorn"  # or its own program that takes gunicorn's options, and needs no `wsgi`
    # Its own settings module, if that cannot be extended. raftlog.settings wraps it, and it must load `host_settings`.
    wrapped_settings: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    start_project: Sequence[str] = ()  # a command that creates the project in the current directory
    files: Mapping[str, str] = field(default_factory=dict)  # to add to the project, by name
    local_databases: Sequence[str] = ()  # aliases that each host migrates for itself
    worker: Sequence[str] = ()  # the management command of the background worker
    worker_program: str = ""  # if the worker is not a management command
    is_idle: Callable[[Path, Any], bool] = field(default=lambda host, database: True)
    # Whether it writes after reading in a deferred transaction, which fails at times on the stock backend too.
    may_be_locked: bool = False
    # A pattern for the writes that it is documented to lose when a node is killed. That is an expected failure.
    known_losses: str = ""
    lost_by: str = ""  # the part of the application that loses those writes
    uses_postgresql: bool = False  # instead of SQLite, on the server of tests/services.py
    uses_redis: bool = False  # all hosts share one server, whose port is in the variable REDIS_PORT

    @property
    def version(self) -> str:
        return self.requirements[0].partition("==")[2]
