"""A materialized view gets the primary's rows on every host (rule: the origin's rows)."""

from contextlib import closing

import psycopg
import pytest
from django.db import transaction

from raftlog.backends.postgresql.apply.materialized_views import refilling
from tests.backends import postgresql
from tests.backends.postgresql.jobs import ADD_JOB, cluster, in_block, on_follower

pytestmark = pytest.mark.postgresql

__all__ = ["cluster"]  # the fixture


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "refresh",
    [
        "REFRESH MATERIALIZED VIEW total",
        "REFRESH MATERIALIZED VIEW CONCURRENTLY total",
        in_block("REFRESH MATERIALIZED VIEW total"),
    ],
)
def test_a_materialized_view_gets_the_primarys_rows(cluster, refresh):
    one, other = cluster.hosts
    one.run("CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n, clock_timestamp()::text AS at FROM job")
    one.run("CREATE UNIQUE INDEX ON total (n)")
    assert on_follower(cluster, "TABLE total") == one.run("TABLE total")
    with transaction.atomic(one.alias):
        one.run(refresh)
        other.run(ADD_JOB)
    assert on_follower(cluster, "TABLE total") == one.run("TABLE total")
    assert on_follower(cluster, "SELECT n FROM total") == [(2,)]


def test_only_a_role_that_may_change_a_materialized_view_can_refill_it(cluster):
    one, _ = cluster.hosts
    one.run("CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM job")
    one.run(f"GRANT SELECT ON total TO {cluster.roles.reader}")
    cluster.admins[0].execute(f"GRANT CREATE ON SCHEMA raftlog TO {cluster.roles.reader}")
    reader = postgresql.connect({**one.connection.settings_dict, "USER": cluster.roles.reader})
    with (
        closing(reader),
        pytest.raises(psycopg.errors.InsufficientPrivilege, match="materialized view total"),
        reader.transaction(),
        refilling(reader.cursor(), "public.total") as copy,
    ):
        copy.write_row([7])
