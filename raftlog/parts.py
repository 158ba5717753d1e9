"""The table of the optional parts, which is all that the core knows of them.

The core never imports a part by its name. Where a part can add something, the core declares a Protocol and an
ExtensionPoint, which yields the module of that name from each part that the project uses:

| Module | Protocol in | Supplies |
| --- | --- | --- |
| `setup` | apps.py | What the part installs when Django starts |
| `guards` | client/routing.py | Rules for connections and commands beside another database |
| `components` | operations/node_context.py | The node's components |
| `checks` | checks/__init__.py | Messages of the system check |
| `host_checks` | operations/host_checks.py | Results of `raft check-host` |
| `status` | operations/status/extensions.py | Conditions of `raft status` |
| `summary` | operations/status/extensions.py | The part's section and sentences in `raft status` |
| `metrics` | node/metrics.py | The node's Prometheus metrics |
| `history` | operations/inspection/kept_entries.py | Entries that the log no longer has |
| `inline` | testing/inline.py | The tasks that a test runs |
| `testing` | testing/isolation.py | The end of its threads after each test |

mypy checks each such module against its Protocol in tests/architecture/part_interfaces.py.

Each module in a part's directory `subcommands/` is a subcommand of `manage.py raft`, whether or not the project uses
that part yet.
"""

import functools
import pkgutil
import sys
from collections.abc import Collection, Iterator
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple, cast

from django.apps import AppConfig, apps
from django.conf import settings as django_settings
from django.db import connections

from raftlog.conf import Settings


class Part(NamedTuple):
    """An optional part's package, and the conditions under which a project uses it."""

    package: str
    help_group: str = ""  # under which `raft --help` lists its subcommands
    vendor: str = ""  # the replicated database has this vendor
    settings: tuple[str, ...] = ()  # one of these keys of RAFTLOG is set
    django_setting: str = ""  # this setting of Django's is set
    is_app: bool = False  # it is in INSTALLED_APPS
    needs_two_databases: bool = False  # DATABASES has more than one alias
    on_import: bool = False  # the project has imported it
    needs_package: bool = False  # it works only beside another package, so only the project may install it

    def is_used(self, settings: Settings | None, reported: Collection[str]) -> bool:
        if self.package.rpartition(".")[2] in reported:
            return True
        if (self.is_app and apps.is_installed(self.package)) or (self.on_import and self.package in sys.modules):
            return True
        if self.needs_two_databases:
            return len(connections.settings) > 1
        if self.django_setting:
            return bool(getattr(django_settings, self.django_setting))
        if settings is None:
            return False
        if self.vendor and settings.database in connections.settings:
            return bool(connections[settings.database].vendor == self.vendor)
        return any(getattr(settings, key.lower()) for key in self.settings)


PARTS: Final = (
    Part("raftlog.backends.postgresql", vendor="postgresql"),
    Part("raftlog.contrib.alerts", django_setting="ADMINS"),
    Part(
        "raftlog.contrib.backups",
        help_group="Data",
        settings=("BACKUP_STORAGE", "BACKUP_ENCRYPTION_KEYS"),
    ),
    Part("raftlog.contrib.beside_default", help_group="Data", needs_two_databases=True),
    Part("raftlog.contrib.deploy", help_group="Everyday"),
    Part("raftlog.contrib.feed", on_import=True),
    Part("raftlog.contrib.locks", help_group="Locks", is_app=True),
    Part("raftlog.contrib.tasks", help_group="Debugging", is_app=True, needs_package=True),
)


class ExtensionPoint[Interface]:
    """The name of a module that any part may have, and which then implements the Protocol `Interface`."""

    def __init__(self, name: str) -> None:
        self.name = name

    def modules(self, settings: Settings | None = None, *, reported: Collection[str] = ()) -> Iterator[Interface]:
        """Import this module of each part that the project or the settings ask for, or that is `reported`.

        A member may report on a part that this host does not use. It names the part by the last word of its package.
        """
        for part in PARTS:
            if self.name in _module_names(part.package) and part.is_used(settings, reported):
                yield cast(Interface, import_module(f"{part.package}.{self.name}"))


def subcommands() -> list[str]:
    """Return the dotted names of all parts' subcommands, without importing anything."""
    packages = [f"{part.package}.subcommands" for part in PARTS]
    return [f"{package}.{name}" for package in packages for name in sorted(_module_names(package))]


def part_of(module: str) -> Part | None:
    """Return the part that has the module with this dotted name, or None for the core."""
    return next((part for part in PARTS if module.startswith(f"{part.package}.")), None)


def available_apps() -> list[str]:
    """Return the parts that can be added to any project's INSTALLED_APPS."""
    return [part.package for part in PARTS if part.is_app and not part.needs_package and _module_names(part.package)]


def installed_apps() -> list[AppConfig]:
    """Return the parts that are in INSTALLED_APPS."""
    packages = {part.package for part in PARTS}
    return [app for app in apps.get_app_configs() if app.name in packages]


def is_system_command(name: str) -> bool:
    """Return whether a command belongs to a part. Such a command is short, and runs none of the project's code."""
    app = apps.app_configs.get(name.partition(".")[0])
    return app is not None and any(app.name == part.package for part in PARTS)


@functools.cache
def _module_names(package: str) -> frozenset[str]:
    directory = Path(__file__).parents[1].joinpath(*package.split("."))
    return frozenset(module.name for module in pkgutil.iter_modules([str(directory)]))
