"""Two hosts with ordinary roles and a table of jobs, for the tests of repeated statements."""

import pytest

from tests.backends.postgresql.ordinary_roles import ordinary_cluster
from tests.differential import compare
from tests.differential.pictures import of_postgresql

JOBS = "CREATE TABLE job (id serial PRIMARY KEY, is_done boolean); INSERT INTO job (is_done) VALUES (false), (true)"
ADD_JOB = "INSERT INTO job (is_done) VALUES (true)"


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), ordinary_cluster(2) as made:
        made.hosts[0].run(JOBS)
        yield made
        made.assert_equal()
        assert compare.hosts(*map(of_postgresql, made.admins)) == ""


def on_follower(cluster, sql):
    cluster.hosts[1].catch_up()
    return cluster.admins[1].execute(sql).fetchall()


def in_block(sql):
    return f"DO $block$ BEGIN {sql}; END $block$"
