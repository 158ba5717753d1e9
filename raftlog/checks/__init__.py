"""raftlog's system checks. Errors (E…) stop the project; warnings (W…) flag what may not work as intended.

Each is explained in docs/reference/checks.md, but a hint must be enough by itself, because the documentation is not
installed with the package. raftlog.conf validates the RAFTLOG setting (E001 to E010).
"""

import importlib.util
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final, Protocol

import django
from django.apps import apps
from django.conf import settings as django_settings
from django.core import checks
from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import FileSystemStorage
from django.core.management import get_commands
from django.db import connections, models
from django.db.utils import load_backend

from raftlog import conf
from raftlog.backends import ENGINES, RETRY_CONFLICTS, SERVICE_UNAVAILABLE
from raftlog.backends.base import ReplicatedWrapper
from raftlog.backends.creation import is_test_database
from raftlog.client.routing import routing_only
from raftlog.commands.registry import registry
from raftlog.conf import Settings
from raftlog.conf.aliases import is_second_alias, non_atomic_decorator
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.operations.certificates import made_certificates
from raftlog.parts import ExtensionPoint
from raftlog.raft.transport.certificates import HOW_TO_MAKE
from raftlog.snapshots.published import why_path_is_published
from raftlog.utils.staleness import local_reads

# Every process registers the checks, but a web server runs none.
lazy from raftlog.backends.sqlite3 import checks as sqlite_checks
lazy from raftlog.checks import migrations as migration_checks
lazy from raftlog.operations.recovery.local_state import IN_PROCESS_CACHES, local_media_root
lazy from raftlog.snapshots import unreplicated

TAG: Final = "raftlog"
NEWEST_DJANGO: Final = (6, 1)  # the newest feature release that the tests have passed on
# Commands that show raftlog's warnings. On every `migrate` and `shell`, they would bury more important output.
WARNING_COMMANDS: Final = frozenset({"check", "runserver", "raft run", "raft check-host"})

# The libraries that only some processes load, and the names under which pip installs them.
LATE_DEPENDENCIES: Final = {
    "autobahn": "autobahn",
    "blake3": "blake3",
    "channels": "channels",
    "cronsim": "cronsim",
    "cryptography": "cryptography",
    "daphne": "daphne",
    "OpenSSL": "pyopenssl",
    "prometheus_client": "prometheus_client",
    "psutil": "psutil",
    "rich": "rich",
    "twisted": "twisted",
    "websockets": "websockets",
    "zope.interface": "zope.interface",
}

# A check's implementation. The function is only called with valid raftlog settings.
type Finder = Callable[[Settings], Iterator[CheckMessage]]
type Check = Callable[..., list[CheckMessage]]


class ChecksModule(Protocol):
    def find_problems(self, settings: Settings) -> Iterable[CheckMessage]: ...


PART_CHECKS: Final = ExtensionPoint[ChecksModule]("checks")


def check(
    *,
    tag: str = TAG,
    deploy: bool = False,
    raftlog_engine: bool = False,
    multi_node: bool = False,
    shown_by: str = "check",
) -> Callable[[Finder], Check]:
    """Register a function as a system check.

    Args:
        tag, deploy: Passed to Django's register().
        raftlog_engine: Run the check only if the replicated alias has a raftlog ENGINE and is among the databases being
            checked.
        multi_node: Run the check only if the cluster has more than one member.
        shown_by: An additional command that shows the check's warnings.
    """

    def declare(find: Finder) -> Check:
        def run(app_configs: Any = None, databases: Any = None, **kwargs: Any) -> list[CheckMessage]:
            try:
                settings = conf.load_settings()  # noqa: TID251
            except conf.SettingsError:
                return []  # check_settings() reports the problem
            alias = settings.database
            is_requested = tag != checks.Tags.database if databases is None else alias in databases
            if raftlog_engine and not (is_requested and _has_raftlog_engine(alias)):
                return []
            if multi_node and len(settings.members) < 2 and not settings.is_temporary:
                return []
            # A check asks the routers without a query. A project may call run_checks() by itself.
            with local_reads(), routing_only():
                return [message for message in find(settings) if message.is_serious() or shows_warnings(shown_by)]

        run.__name__, run.__doc__ = find.__name__, find.__doc__
        checks.register(run, tag, deploy=deploy)
        return run

    return declare


def shows_warnings(shown_by: str) -> bool:
    """Return whether the current command shows warnings. Outside a management command, they are always shown."""
    command = "".join(sys.argv[1:2])
    return command not in get_commands() or bool({command, " ".join(sys.argv[1:3])} & {*WARNING_COMMANDS, shown_by})


def error(code: str, message: str, hint: str) -> CheckMessage:
    return checks.Error(message, hint=hint, id=f"raftlog.{code}")


def warning(code: str, message: str, hint: str) -> CheckMessage:
    return checks.Warning(message, hint=hint, id=f"raftlog.{code}")


def _has_raftlog_engine(alias: str) -> bool:
    try:
        return issubclass(load_backend(connections.settings[alias]["ENGINE"]).DatabaseWrapper, ReplicatedWrapper)
    except KeyError, ImproperlyConfigured:  # other checks report these
        return False


@check()
def check_django_version(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if Django is newer than raftlog was tested with (W023).

    A feature release of Django may change the internals that raftlog uses.
    """
    if django.VERSION[:2] > NEWEST_DJANGO:
        newest = ".".join(map(str, NEWEST_DJANGO))
        yield warning(
            "W023",
            f"Django {django.get_version()} is newer than {newest}, the newest release that raftlog was tested with.",
            f"Upgrade raftlog, or install Django {newest}. raftlog replaces parts of Django that may have changed.",
        )


@check()
def check_dependencies(settings: Settings) -> Iterator[CheckMessage]:
    """Report a missing library, which would otherwise fail the first write or the start of the node (E032)."""
    if missing := [package for module, package in LATE_DEPENDENCIES.items() if not _can_import(module)]:
        message = f"raftlog requires {', '.join(missing)}, which this Python lacks."
        yield error("E032", message, f"Run `pip install {' '.join(missing)}`.")


def _can_import(module: str) -> bool:
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError:  # its package is missing
        return False


# RAFTLOG


@checks.register(TAG)
def check_settings(app_configs: Any = None, **kwargs: Any) -> list[CheckMessage]:
    """Validate the RAFTLOG setting itself, key by key (E001 to E010)."""
    return [error(problem.code, problem.message, problem.hint) for problem in conf.find_problems()]


@check()
def check_certificates(settings: Settings) -> Iterator[CheckMessage]:
    """Report a wss:// address that has no certificate (E010).

    raftlog.conf must allow this so that `raft certificates` can run.
    """
    has_own = settings.tls_certificate and settings.tls_key
    if settings.uses_tls and not has_own and not made_certificates(settings):
        yield error("E010", f"{settings.address} needs a certificate.", f"{HOW_TO_MAKE[0].upper()}{HOW_TO_MAKE[1:]}.")


@check()
def check_published_copies(settings: Settings) -> Iterator[CheckMessage]:
    """Report a log that is among the files that the site serves, as E035 (rule: private copies)."""
    if reason := why_path_is_published(settings.data_dir):
        message = f"The site could publish the log and the snapshots, because {reason}."
        yield error("E035", message, "Stop the node, move that directory elsewhere, and set RAFTLOG['DATA_DIR'].")


@check()
def check_parts(settings: Settings) -> Iterator[CheckMessage]:
    """Run the checks of the optional parts."""
    for module in PART_CHECKS.modules(settings):
        yield from module.find_problems(settings)


# The replicated database


@check()
def check_database(settings: Settings) -> Iterator[CheckMessage]:
    """Check the alias that holds the replicated state (E011 to E014, W003)."""
    alias = settings.database
    if alias not in connections.settings:
        known = ", ".join(sorted(connections.settings))
        hint = f"Set it to one of them ({known}), or add it to DATABASES."
        yield error("E011", f"RAFTLOG['DATABASE'] is {alias!r}, which is not in DATABASES.", hint)
        return
    vendor, options = connections[alias].vendor, connections[alias].settings_dict
    if vendor not in ("sqlite", "postgresql"):
        message = f"DATABASES[{alias!r}] is {vendor}, which cannot be replicated."
        yield error("E013", message, "Use SQLite or PostgreSQL for it, or set RAFTLOG['DATABASE'] to such an alias.")
    if vendor == "sqlite" and _is_memory_or_uri(str(options["NAME"])) and not is_test_database(alias):
        message = f"DATABASES[{alias!r}] is in memory or a file: URI, so the node cannot sync it to disk."
        yield error("E012", message, f"Set DATABASES[{alias!r}]['NAME'] to a file path.")
    if not options["AUTOCOMMIT"]:
        message = f"DATABASES[{alias!r}]['AUTOCOMMIT'] is False, so every proposal is made inside a transaction."
        yield error("E014", message, "Remove the option. A proposal inside an open transaction would wait for itself.")
    if options["ATOMIC_REQUESTS"] and registry.known():
        message = f"DATABASES[{alias!r}]['ATOMIC_REQUESTS'] is on, so a view cannot propose a command."
        yield warning(
            "W003", message, f"Turn it off, or mark the views that propose with {non_atomic_decorator(alias)}."
        )


def _is_memory_or_uri(name: str) -> bool:
    # Django's test runner uses this name, so it is not a mistake in the settings.
    if name.startswith("file:memorydb_"):
        return False
    return name == ":memory:" or name.startswith("file:")


@check(deploy=True)
def check_database_mode(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if the SQLite file is accessible to every user on the host (W013)."""
    if settings.database not in connections.settings or connections[settings.database].vendor != "sqlite":
        return
    name = Path(str(connections[settings.database].settings_dict["NAME"]))
    if name.is_file() and name.stat().st_mode & 0o007:
        message = f"Every user on this host can open {name}, and could block all writes by holding its locks."
        yield warning("W013", message, f"Restrict access with: chmod o= {name}*")


@check()
def check_engine(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the replicated database, and no other, has a raftlog ENGINE (E015, E024, E034)."""
    replicated = settings.database
    for alias in connections.settings:
        if is_second_alias(alias, replicated):
            if _has_raftlog_engine(replicated) and not _has_raftlog_engine(alias):
                message = f"DATABASES[{alias!r}] is the replicated database, but its writes are not replicated."
                yield error("E034", message, f"Give it the ENGINE of DATABASES[{replicated!r}].")
            if _has_raftlog_engine(replicated) or not _has_raftlog_engine(alias):
                continue
        if alias != replicated and _has_raftlog_engine(alias) and not is_test_database(alias):
            message = f"DATABASES[{alias!r}] has a raftlog ENGINE, but RAFTLOG['DATABASE'] is {replicated!r}."
            hint = (
                "Only one database is replicated. If this alias means the same one, give both the same ENGINE, NAME, "
                "HOST and PORT. Otherwise give it a stock ENGINE, or set RAFTLOG['DATABASE'] to it."
            )
            yield error("E015", message, hint)
    if replicated in connections.settings and not _has_raftlog_engine(replicated):
        connection = connections[replicated]
        engine, backend = connection.settings_dict["ENGINE"], connection.vendor.replace("sqlite", "sqlite3")
        ours = ENGINES.get(engine) or ENGINES.get(f"django.db.backends.{backend}", "raftlog.backends.sqlite3")
        message = f"DATABASES[{replicated!r}] has the ENGINE {engine}, which cannot be replicated."
        yield error("E024", message, f"Set its ENGINE to {ours!r}.")


@check(raftlog_engine=True)
def check_options(settings: Settings) -> Iterator[CheckMessage]:
    """Check the OPTIONS of the replicated alias, and the version of SQLite (E016, E017)."""
    connection = connections[settings.database]
    if connection.vendor == "sqlite":
        yield from (error(*found) for found in sqlite_checks.find_in_options(connection))


@check()
def check_snapshots(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if pg_dump is missing, which snapshots of PostgreSQL need (W008)."""
    alias = settings.database
    is_postgresql = alias in connections.settings and connections[alias].vendor == "postgresql"
    if is_postgresql and shutil.which("pg_dump") is None:
        message = f"pg_dump was not found, so DATABASES[{alias!r}] cannot be backed up or sent to new members."
        hint = "Install the PostgreSQL client (Debian: postgresql-client), in the server's version or newer."
        yield warning("W008", message, hint)


@check(tag=checks.Tags.database, raftlog_engine=True)
def check_schema(settings: Settings) -> Iterator[CheckMessage]:
    """Report tables and triggers that cannot be replicated (E019)."""
    connection = connections[settings.database]
    if connection.vendor == "sqlite":
        yield from (error(*found) for found in sqlite_checks.find_in_schema(connection))


@check(tag=checks.Tags.database, raftlog_engine=True)
def check_adopted(settings: Settings) -> Iterator[CheckMessage]:
    """Report a database that has unreplicated rows, and so cannot be written to (E021)."""
    if is_test_database(settings.database):
        return
    try:
        unreplicated.refuse_unreplicated(settings)
    except DatabaseNotAdopted as refused:
        hint = (
            "To create a cluster from this data, run `manage.py raft init --adopt`. If another host has already "
            "created the cluster, `manage.py raft run` explains how to join it."
        )
        yield error("E021", f"{refused.found}.", hint)


@check(raftlog_engine=True, shown_by="migrate")
def check_migrations(settings: Settings) -> Iterator[CheckMessage]:
    """Warn about migrations that break the code that other hosts still run (W010, W011).

    These warnings also apply to a single node, because a migration is written, and easily changed, under development
    settings.
    """
    if shows_warnings("migrate"):
        yield from (warning(*found) for found in migration_checks.find_breaking(settings.database))


# The rest of the project


@check(raftlog_engine=True)
def check_middleware(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if RetryConflictsMiddleware is not first, so that the middleware before it is not retried (W006)."""
    middleware = [name for name in django_settings.MIDDLEWARE if name != SERVICE_UNAVAILABLE]
    if RETRY_CONFLICTS in middleware[1:]:
        message = f"{RETRY_CONFLICTS} is not first in MIDDLEWARE, so the middleware before it is not retried."
        yield warning("W006", message, f"Put {RETRY_CONFLICTS!r} first in MIDDLEWARE.")


@check(multi_node=True)
def check_sessions(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if Django sessions are stored on one host only (W007), or if every request writes its session (W015)."""
    if not apps.is_installed("django.contrib.sessions"):
        return
    engine = django_settings.SESSION_ENGINE.rpartition(".")[2]
    cache = django_settings.CACHES.get(django_settings.SESSION_CACHE_ALIAS, {}).get("BACKEND")
    if engine == "file" or (engine == "cache" and cache in IN_PROCESS_CACHES):
        name = django_settings.SESSION_ENGINE
        message = f"SESSION_ENGINE is {name!r}: other hosts do not know who is logged in on this one."
        yield warning(
            "W007", message, "Use django.contrib.sessions.backends.db, which is replicated, or signed_cookies."
        )
    if engine in ("db", "cached_db") and django_settings.SESSION_SAVE_EVERY_REQUEST:
        message = "SESSION_SAVE_EVERY_REQUEST is on, so every page view writes a session and needs a leader."
        yield warning("W015", message, "Turn it off, or use django.contrib.sessions.backends.signed_cookies.")


@check(multi_node=True)
def check_media(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if uploaded files stay on the host that received them (W001)."""
    places = [
        f"{model._meta.label}.{field.name}"
        for model in apps.get_models()
        for field in model._meta.get_fields()
        if isinstance(field, models.FileField) and isinstance(field.storage, FileSystemStorage)
    ]
    if local_media_root():
        places.append("MEDIA_ROOT")
    if places:
        message = f"Files of {', '.join(places)} are stored on one host, and are neither replicated nor backed up."
        hint = "Use an object store, or mount a shared volume on all hosts and silence this warning."
        yield warning("W001", message, hint)


@check(multi_node=True)
def check_caches(settings: Settings) -> Iterator[CheckMessage]:
    """Warn about caches whose contents and invalidations are not visible to other hosts (W002)."""
    aliases = [name for name, options in django_settings.CACHES.items() if options.get("BACKEND") in IN_PROCESS_CACHES]
    if aliases:
        message = f"CACHES ({', '.join(map(repr, aliases))}) is local, so other hosts do not see what is cached here."
        hint = "Use a shared cache such as DatabaseCache, or silence raftlog.W002 if stale entries are harmless."
        yield warning("W002", message, hint)
