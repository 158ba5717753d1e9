"""psycopg's private attributes still behave as raftlog assumes, and no other module uses them."""

import ast
from contextlib import closing

import psycopg
import pytest
from django.db import transaction
from psycopg.adapt import AdaptersMap, PyFormat
from psycopg.pq import ExecStatus, Format
from psycopg.types import TypeInfo
from psycopg.types.enum import EnumInfo, register_enum
from psycopg.types.json import Json

from raftlog.backends.postgresql import psycopg_internals as internals
from raftlog.exceptions import NotReplicable
from tests import services
from tests.architecture.source import PACKAGE

pytestmark = pytest.mark.postgresql

TEXT_OID = 25
JSON_OID = 114


def connect(connection_class=psycopg.Connection):
    server = services.postgresql("public")
    where = {"host": server["HOST"], "port": server["PORT"], "user": server["USER"]}
    return closing(connection_class.connect(**where, dbname="postgres", autocommit=True))


@pytest.fixture
def connection():
    with connect() as connection:
        yield connection


def test_a_cursor_shows_the_results_and_the_query_that_it_is_given(connection):
    cursor = connection.execute("SELECT 1; SELECT 2")
    assert internals.logged_query(cursor) == b"SELECT 1; SELECT 2"
    internals.set_results(cursor, internals.results_of(cursor)[1:])
    internals.set_rowcount(cursor, 7)
    internals.set_logged_query(cursor, b"SELECT 2")
    assert (cursor.fetchall(), cursor.rowcount, cursor.nextset()) == ([(2,)], 7, None)
    assert cursor._query.query == b"SELECT 2"  # as Django's last_executed_query() reads it
    assert internals.encoding_of(cursor) == connection.info.encoding


def test_the_results_of_several_messages_are_collected(connection):
    cursor = connection.cursor()
    collector = internals.ResultCollector(cursor)
    for sql in ("SELECT 1", "SELECT 2"):
        cursor.execute(sql)
        collector.add()
    collector.finish()
    assert (cursor.fetchall(), cursor.nextset(), cursor.fetchall()) == ([(1,)], True, [(2,)])
    assert internals.logged_query(cursor) == b"SELECT 1;SELECT 2"


def test_a_cursor_repeats_a_query_on_another_connection(connection):
    cursor, sql = connection.cursor(), "SELECT pg_backend_pid()"
    cursor.execute(sql)
    with connect() as other:
        internals.move_cursor(cursor, other)
        assert cursor.execute(sql).fetchall() == [(other.info.backend_pid,)]
        assert cursor.connection is other


def test_a_cursor_repeats_a_query_with_other_adapters(connection):
    cursor, sql = connection.cursor(), "SELECT 'a'::text"
    cursor.execute(sql)
    adapters = AdaptersMap(cursor.adapters)
    adapters.register_loader(TEXT_OID, type("Loader", (psycopg.adapt.Loader,), {"load": lambda self, data: "other"}))
    internals.set_adapters(cursor, adapters)
    assert cursor.execute(sql).fetchall() == [("other",)]


def test_renumbered_adapters_load_and_dump_a_type_under_its_new_oid():
    adapters = internals.renumber_adapters(psycopg.adapters, {JSON_OID: 99_999})
    assert {JSON_OID, 99_999} & set(internals.loader_oids(adapters)) == {99_999}
    assert adapters.get_loader(99_999, Format.TEXT) is psycopg.adapters.get_loader(JSON_OID, Format.TEXT)
    assert adapters.get_dumper(Json, PyFormat.TEXT).oid == 99_999


def test_a_named_cursor_that_is_gone_can_be_closed(connection):
    cursor = connection.cursor("named", withhold=True)
    cursor.execute("SELECT 1")
    connection.execute("CLOSE ALL")
    internals.forget_declaration(cursor)
    cursor.close()


def test_each_statement_is_preceded_by_the_hook():
    class Refusing(internals.HookedConnection):
        def before_statement(self):
            raise PermissionError

    with connect(Refusing) as connection, pytest.raises(PermissionError):
        psycopg.ClientCursor(connection).execute("SELECT 1")


def test_notice_handlers_are_called(connection):
    notices = []
    connection.add_notice_handler(notices.append)
    internals.call_notice_handlers(connection, "a notice")
    assert notices == ["a notice"]


def test_the_results_of_a_message_are_fetched_later(connection):
    internals.send_without_waiting(connection, "SELECT 1; SELECT 1 / 0")
    statuses = [result.status for result in internals.fetch_results(connection)]
    assert statuses == [ExecStatus.TUPLES_OK, ExecStatus.FATAL_ERROR]


def test_no_other_module_of_the_engine_uses_a_private_attribute_of_another_object():
    of_named_tuples = {"_replace", "_asdict", "_fields", "_make"}
    found = [
        f"{path.name}: {ast.unparse(node)}"
        for path in (PACKAGE / "backends" / "postgresql").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if path.name != "psycopg_internals.py" and isinstance(node, ast.Attribute)
        if node.attr.startswith("_") and not node.attr.startswith("__") and node.attr not in of_named_tuples
        if ast.unparse(node.value) not in ("self", "super()", "TransactionEntry")
    ]
    assert found == []


def test_psycopg_can_look_up_a_type_but_its_transactions_stay_refused(hosts):
    """pgvector's register_vector() does this with each new connection."""
    one, other = hosts
    one.run("CREATE TYPE mood AS ENUM ('good', 'bad')")
    other.catch_up()
    other.connection.ensure_connection()
    raw = other.connection.connection
    assert TypeInfo.fetch(raw, "missing") is None
    info = EnumInfo.fetch(raw, "mood")
    register_enum(info, raw)
    assert other.run("SELECT 'good'::mood") == [(info.enum.good,)]
    with transaction.atomic(other.alias):
        assert TypeInfo.fetch(raw, "mood").oid == info.oid
        assert other.run("SELECT 'bad'::mood") == [(info.enum.bad,)]
    with pytest.raises(NotReplicable, match="use atomic"):
        raw.transaction()
