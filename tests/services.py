"""Services that some tests need. Without the service, a test is skipped with the reason, and fails in CI."""

import functools
import getpass
import os
import shutil

import pytest

PG_HOST = os.environ.get("PGHOST", "127.0.0.1")
PG_PORT = int(os.environ.get("PGPORT", "5432"))
PG_DATABASE = os.environ.get("PGDATABASE", "test")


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


def missing(reason: str) -> None:
    """Skip the test. Under CI=true the service must be there, so the test fails."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def postgresql(schema: str) -> dict:
    """Django's settings of a PostgreSQL connection that sees only `schema`."""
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
        missing("NEW_PGPORT and NEW_PGBIN do not name a server of the newest PostgreSQL (see .ci/run)")
    return int(os.environ["NEW_PGPORT"]), os.environ["NEW_PGBIN"]


def chromium() -> str:
    """Path of a Chromium that playwright can drive."""
    try:
        import playwright.sync_api  # noqa: F401
    except ImportError as error:
        missing(f"playwright is not installed: {error}")
    path = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    if path is None:
        missing("no chromium is installed")
    return str(path)
