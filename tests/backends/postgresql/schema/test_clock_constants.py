"""A definition may not contain the current time (rule: same definitions)."""

import pytest

from raftlog.exceptions import NotReplicable
from tests.backends.postgresql.jobs import cluster, in_block

pytestmark = pytest.mark.postgresql

__all__ = ["cluster"]  # the fixture


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE job ADD at timestamptz DEFAULT 'now'",
        "CREATE TABLE event (day date DEFAULT 'today')",
        "CREATE TABLE event (at timestamp CHECK (at > 'yesterday'))",
        "CREATE TABLE event (at timestamptz); CREATE INDEX ON event (at) WHERE at > 'now'",
        "CREATE VIEW recent AS SELECT * FROM job WHERE clock_timestamp() > timestamptz 'NOW'",
        "CREATE DOMAIN moment AS timestamptz DEFAULT 'now'",
        "CREATE FUNCTION since(at timestamptz DEFAULT 'now') RETURNS int LANGUAGE sql AS 'SELECT 1'",
        in_block("EXECUTE format('CREATE VIEW made AS SELECT %L AS at', now())"),
    ],
)
def test_a_definition_that_would_contain_the_current_time_is_refused(cluster, sql):
    with pytest.raises(NotReplicable, match="would contain the time at which this statement runs"):
        cluster.hosts[0].run(sql)


def test_a_definition_may_contain_a_given_date_or_the_word_now(cluster):
    one, _ = cluster.hosts
    ((today,),) = one.run("SELECT current_date::text")
    one.run(f"CREATE TABLE event (day date DEFAULT '{today}', word text DEFAULT 'now', at timestamptz DEFAULT now())")
