"""Apply finds the functions, operators and types that the origin found."""

import pytest
from django.db import transaction

from tests.backends.postgresql import PostgreSQLBackendCluster

pytestmark = pytest.mark.postgresql

FUNCTIONS = """
CREATE FUNCTION longest() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT {}';
CREATE FUNCTION fits(text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN length($1) <= longest(); END';
CREATE TABLE place (id int PRIMARY KEY, name text CHECK (fits(name)))"""


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock():
        made = PostgreSQLBackendCluster(2)
        try:
            yield made
            made.assert_equal()
        finally:
            made.close()


def on_replica(cluster, sql):
    cluster.hosts[1].catch_up()
    return cluster.hosts[1].replica.connection.execute(sql).fetchall()


def test_an_index_may_call_an_extension_without_its_schema(cluster):
    origin = cluster.hosts[0]
    origin.run("CREATE EXTENSION unaccent")
    origin.run(FUNCTIONS.format(9))
    origin.run("CREATE FUNCTION plain(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT unaccent($1)'")
    if origin.connection.pg_version < 170000:  # later releases build indexes under a restricted search_path
        origin.run("CREATE INDEX ON place (plain(name))")
    origin.run("INSERT INTO place VALUES (1, 'Malmö')")
    origin.run("ALTER TABLE place ADD drawn float DEFAULT random()")  # every host rewrites the rows
    origin.run("INSERT INTO place VALUES (2, 'Oslo')")
    origin.run("UPDATE place SET name = 'Århus' WHERE id = 2")
    assert on_replica(cluster, "SELECT name FROM place ORDER BY id") == [("Malmö",), ("Århus",)]


def test_each_row_is_applied_under_the_search_path_that_it_was_written_under(cluster):
    origin = cluster.hosts[0]
    for schema, longest in (("short", 2), ("Long one", 20)):
        origin.run(f'CREATE SCHEMA "{schema}"')
        origin.run(f'SET search_path = "{schema}"')
        origin.run(FUNCTIONS.format(longest))
    with transaction.atomic(origin.name):
        origin.run("INSERT INTO place VALUES (1, 'Copenhagen')")
        origin.run("SET LOCAL search_path = short")
        origin.run("INSERT INTO place VALUES (1, 'Å')")
        origin.run("SET LOCAL search_path = public")
    origin.run("ALTER TABLE place ADD drawn float DEFAULT random()")
    assert on_replica(cluster, 'SELECT name FROM "Long one".place UNION ALL SELECT name FROM short.place') == [
        ("Copenhagen",),
        ("Å",),
    ]


def test_keys_are_compared_with_the_operators_of_their_extension(cluster):
    origin = cluster.hosts[0]
    origin.run("CREATE EXTENSION ltree; CREATE EXTENSION citext")
    origin.run("CREATE TABLE tag (name citext PRIMARY KEY)")
    origin.run("CREATE TABLE node (path ltree PRIMARY KEY, tag citext REFERENCES tag)")
    origin.run("INSERT INTO tag VALUES ('Tea')")
    origin.run("INSERT INTO node VALUES ('a.b', NULL)")
    origin.run("UPDATE node SET tag = 'TEA'")
    assert on_replica(cluster, "SELECT path::text, tag::text FROM node") == [("a.b", "TEA")]


def test_names_of_objects_have_the_same_text_under_every_search_path(cluster):
    origin = cluster.hosts[0]
    origin.run("CREATE TABLE keyed (id int PRIMARY KEY, about regclass); CREATE TABLE keyless (about regclass)")
    origin.run("INSERT INTO keyed VALUES (1, 'keyed'); INSERT INTO keyless VALUES ('keyed')")
    origin.run("UPDATE keyed SET about = 'keyless'; UPDATE keyless SET about = 'keyless'")
    assert on_replica(cluster, "SELECT about::text FROM keyed UNION ALL SELECT about::text FROM keyless") == [
        ("keyless",),
        ("keyless",),
    ]
    for table in ("keyed", "keyless"):  # assert_equal() reads rows under the default path
        origin.run(f"DELETE FROM {table}")


@pytest.mark.long("integration")
@pytest.mark.parametrize(
    "setting",
    ["array_nulls = off", "xmloption = document", "quote_all_identifiers = on", "standard_conforming_strings = off"],
)
def test_a_statements_settings_do_not_change_how_later_rows_are_read(cluster, setting):
    origin = cluster.hosts[0]
    origin.run("CREATE TABLE note (id int PRIMARY KEY, body text, tags text[], page xml, about regclass)")
    values = "NULL, ARRAY[NULL, chr(92)], XMLPARSE(CONTENT 'text'), 'pg_class'"
    with transaction.atomic(origin.name):
        origin.run(f"SET LOCAL {setting}")
        origin.run("ALTER TABLE note ADD title text")
        origin.run(f"INSERT INTO note SELECT n, {values} FROM generate_series(1, 40) AS n")
    with transaction.atomic(origin.name):
        origin.run(f"SET LOCAL {setting}")
        origin.run("UPDATE note SET title = 'new'")
    assert on_replica(cluster, "SELECT DISTINCT body, tags, title FROM note") == [(None, [None, "\\"], "new")]
