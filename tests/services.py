"""Servers and programs that tests of the second and third tier need.

If one is missing, the test is skipped with the reason, or fails under CI=true.
`python -m tests.services PACKAGE...` prints those of the Debian packages that this machine lacks.
"""

import functools
import getpass
import glob
import os
import shutil
import sys
from collections.abc import Iterable
from typing import NoReturn

import pytest

# Debian package -> the program that tests use, or a pattern for one of its files.
PACKAGES = {
    "postgresql": "/usr/lib/postgresql/*/bin/initdb",
    "postgresql-client": "pg_dump",
    "postgresql-15-cron": "/usr/share/postgresql/*/extension/pg_cron.control",
    "postgresql-15-partman": "/usr/share/postgresql/*/extension/pg_partman.control",
    "postgresql-15-repack": "/usr/lib/postgresql/*/bin/pg_repack",
    "pgbouncer": "pgbouncer",
    "sqlite3": "sqlite3",
    "redis-server": "redis-server",
    "gdal-bin": "gdalinfo",
    "libsqlite3-mod-spatialite": "/usr/lib/*/mod_spatialite.so",
    "iproute2": "ip",
    "age": "age",
    "curl": "curl",
    "gcc": "gcc",
    "chromium": "chromium",
    "haproxy": "haproxy",
    "nginx-light": "nginx",
    "prometheus": "promtool",
    "systemd": "systemd-analyze",
    "iptables": "iptables",
    "dnsmasq-base": "dnsmasq",
    "libdevmapper1.02.1": "/lib/*/libdevmapper.so.1.02.1",  # for dockerd
    "debootstrap": "debootstrap",
    "procps": "ps",
}
PG_HOST = os.environ.get("PGHOST", "127.0.0.1")
PG_PORT = int(os.environ.get("PGPORT", "5432"))
PG_DATABASE = os.environ.get("PGDATABASE", "test")

are_allowed = True  # tiers.py clears it during a test of the first tier


def _check_tier() -> None:
    if not are_allowed:
        pytest.fail("the first tier needs only Python: give this test a marker of the second (see tests/tiers.py)")


def _find(name: str) -> str | None:
    if name.startswith("/"):
        return max(glob.glob(name), default=None)
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")


def missing_packages(packages: Iterable[str] = PACKAGES) -> list[str]:
    return [package for package in packages if _find(PACKAGES[package]) is None]


def program(name: str) -> str:
    """The path of a program."""
    _check_tier()
    package = next((package for package, found_by in PACKAGES.items() if found_by == name), name)
    return _find(name) or missing(f"{name} is not installed (Debian: {package})")


@functools.cache
def _postgresql() -> tuple[str, str]:
    """(user, "") if PostgreSQL can be reached, else ("", the reason)."""
    try:
        import psycopg
    except ImportError as error:
        return "", f"psycopg is not installed: {error}"
    why = ""
    for user in dict.fromkeys([os.environ.get("PGUSER", ""), "postgres", getpass.getuser()]):
        if not user:
            continue
        try:
            psycopg.connect(host=PG_HOST, port=PG_PORT, dbname=PG_DATABASE, user=user, connect_timeout=2).close()
        except psycopg.Error as error:
            why = str(error).strip()
        else:
            return user, ""
    return "", f"no PostgreSQL at {PG_HOST}:{PG_PORT}, database {PG_DATABASE}: {why}"


def missing(reason: str) -> NoReturn:
    """Skip the test. Under CI=true the service must be there, so the test fails."""
    _check_tier()
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def postgresql(schema: str) -> dict:
    """Django's settings of a PostgreSQL connection that sees only `schema`."""
    _check_tier()
    user, why = _postgresql()
    if not user:
        missing(why)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": PG_DATABASE,
        "USER": user,
        "HOST": PG_HOST,
        "PORT": PG_PORT,
        "OPTIONS": {"options": f"-c search_path={schema}"},
    }


def newest_postgresql() -> tuple[int, str]:
    """The port of a second server, with the newest major version and PostGIS, and the directory of its programs."""
    if not (os.environ.get("NEW_PGPORT") and os.environ.get("NEW_PGBIN")):
        missing("NEW_PGPORT and NEW_PGBIN do not name a server of the newest PostgreSQL (see .ci/long)")
    return int(os.environ["NEW_PGPORT"]), os.environ["NEW_PGBIN"]


def chromium() -> str:
    """Path of a Chromium that playwright can drive."""
    try:
        import playwright.sync_api  # noqa: F401
    except ImportError as error:
        missing(f"playwright is not installed: {error}")
    return _find("chromium-browser") or _find("google-chrome") or program("chromium")


if __name__ == "__main__":
    print(*missing_packages(sys.argv[1:]))
