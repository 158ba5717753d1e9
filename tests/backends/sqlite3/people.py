"""Two hosts with indexed tables of users and people, for the tests of reads by value."""

import pytest

from tests.backends.cluster import SQLiteBackendCluster

TABLES = (
    'CREATE TABLE "user" (id integer PRIMARY KEY, "username" varchar(150) NOT NULL UNIQUE, "age" integer, '
    '"mail" varchar(9) COLLATE NOCASE UNIQUE, "team_id" bigint)',
    'CREATE INDEX "user_team" ON "user" ("team_id")',
    'CREATE TABLE "person" (id integer PRIMARY KEY, "name" varchar(150) NOT NULL UNIQUE, "team_id" bigint, '
    '"score" real UNIQUE, "age" integer)',
    'CREATE INDEX "person_team" ON "person" ("team_id", "age")',
    'CREATE INDEX "person_old" ON "person" ("age") WHERE "age" > 60',
)
INSERT = 'INSERT INTO "person" ("id", "name", "team_id", "age") VALUES (%s, %s, %s, %s)'


@pytest.fixture
def hosts(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 2)
        try:
            first = cluster.hosts[0]
            for statement in TABLES:
                first.run(statement)
            for number, name, team in ((1, "ann", 7), (2, "bob", 8)):
                first.run(INSERT, number, name, team, 30)
            for host in cluster.hosts:
                host.catch_up()
                host.connection.ensure_connection()
            yield cluster.hosts
            cluster.assert_equal()
        finally:
            cluster.close()
