"""A database that is moved aside is ready for the log to be applied again."""

import pytest

from raftlog.apply.administration import administration_of
from tests.backends import postgresql
from tests.backends.postgresql.snapshots import database

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture

MIGRATION = """
CREATE SCHEMA audit;
CREATE TYPE mood AS ENUM ('good');
CREATE TYPE span AS RANGE (subtype = float8);
CREATE TYPE audit.change AS (before mood, after mood);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE SEQUENCE invoice_number;
CREATE COLLATION bytewise (locale = 'C');
CREATE TEXT SEARCH CONFIGURATION words (COPY = simple);
CREATE FUNCTION is_good(mood) RETURNS bool RETURN $1 = 'good';
CREATE PROCEDURE nothing() LANGUAGE sql AS 'SELECT 1';
CREATE TABLE audit.invoice (id serial PRIMARY KEY, total positive, feeling mood);
"""


def test_whatever_a_migration_has_created_can_be_created_again(database, tmp_path):
    database.run(MIGRATION)
    administration_of(database.connection).move_aside(tmp_path / "data", "now")
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute(MIGRATION)


@pytest.mark.long("integration")
def test_a_failed_dump_of_the_old_database_releases_its_disk_space(database, tmp_path):
    def fail(done, total):
        raise OSError("No space left on device")

    database.run("CREATE TABLE old_orders (id int PRIMARY KEY)")
    with pytest.raises(OSError, match="No space left"):
        administration_of(database.connection).preserve(tmp_path / "data", "now", fail)
    assert not list(tmp_path.glob("*.before-*"))


def test_extensions_and_what_was_there_before_the_node_stay(database, tmp_path):
    administration = administration_of(database.connection)
    administration.move_aside(tmp_path / "data", "first")
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute("CREATE SCHEMA prepared; CREATE FUNCTION prepared.one() RETURNS int RETURN 1")
        raw.execute("CREATE SCHEMA raftlog; CREATE TABLE item (n int)")
        raw.execute("CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions")
        assert administration.move_aside(tmp_path / "data", "second")
        assert raw.execute("SELECT prepared.one(), 'a'::extensions.citext::text").fetchall() == [(1, "a")]
        raw.execute("CREATE TABLE public.item (n int)")


@pytest.mark.parametrize(
    ("create", "drop"),
    [
        ("CREATE CAST (varchar AS uuid) WITH INOUT", "DROP CAST IF EXISTS (varchar AS uuid)"),
        (
            "CREATE EXTENSION IF NOT EXISTS postgres_fdw; CREATE SERVER legacy FOREIGN DATA WRAPPER postgres_fdw",
            "DROP EXTENSION IF EXISTS postgres_fdw CASCADE",
        ),
    ],
    ids=["cast", "server"],
)
def test_an_object_without_a_schema_can_be_created_again_after_a_repair(database, tmp_path, create, drop):
    with postgresql.connect(database.connection.settings_dict) as raw:
        try:
            database.run(create)
            administration_of(database.connection).move_aside(tmp_path / "data", "now")
            raw.execute(create)
        finally:
            raw.execute(drop)
            database.replica.connection.execute(drop)
