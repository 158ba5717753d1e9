"""Runs generated migrations on three PostgreSQL hosts and on the stock backend, while a writer on each host commits.

The writers use the models from before the migration, as the running release would. They commit between the migration's
operations, so their entries precede the migration's in the log, although the migration has not seen their rows. After
each migration, all hosts must have the stock backend's definitions and rows, and none may have needed a snapshot.
"""

import random
from dataclasses import replace
from typing import Final, NamedTuple

from django.db.migrations.state import ProjectState

from tests.differential import application, calls, project
from tests.differential.run import fresh, models_of
from tests.differential.shrinking import Difference
from tests.differential.steps import Step
from tests.differential.writer import Writer, has_mark, table_of

HOSTS: Final = 3
STEPS: Final = 12
# Statements whose result depends on what they see of {table}. {n} is a new number.
READERS: Final = (
    "CREATE MATERIALIZED VIEW total{n} AS SELECT count(*), sum(mark), now() AS now1 FROM {table}",
    "CREATE TABLE copy{n} AS SELECT mark FROM {table}; CREATE UNIQUE INDEX ON copy{n} (mark) WHERE mark < 0",
    "DO $$ BEGIN CREATE TABLE archive{n} (id serial, mark int); "
    "INSERT INTO archive{n} (mark) SELECT mark FROM {table}; "
    "UPDATE {table} SET mark = mark + 1 WHERE mark > 600; END $$",
    "DO $$ BEGIN EXECUTE format('CREATE VIEW counted{n} AS SELECT %s AS n', (SELECT count(*) FROM {table})); END $$",
    "DO $$ DECLARE name text; BEGIN FOR name IN SELECT matviewname FROM pg_matviews ORDER BY 1 LOOP "
    "EXECUTE format('REFRESH MATERIALIZED VIEW %I', name); END LOOP; END $$",
    "CREATE TABLE token{n} AS SELECT mark, gen_random_uuid() AS any1 FROM {table}; "
    "CREATE TABLE uses{n} (any1 uuid); INSERT INTO uses{n} SELECT any1 FROM token{n}; "
    "ALTER TABLE token{n} ADD PRIMARY KEY (any1); ALTER TABLE uses{n} ADD FOREIGN KEY (any1) REFERENCES token{n}",
)
WRITES: Final = (calls.create, calls.create, calls.bulk_create, calls.update, calls.save, calls.delete)


class Outcome(NamedTuple):
    difference: Difference | None
    migrations: int  # that had writers beside them, and were applied


def run_seed(seed: int) -> Outcome:
    rng = random.Random(f"beside writers {seed}")
    steps: list[Step] = []
    applied = 0
    with fresh("postgresql", HOSTS) as sides:
        for number in range(STEPS):
            before = sides.stock.state
            steps.append(_step(Writer(rng, "postgresql", number), before))
            kind, words = sides.run(steps[-1])
            if words:
                return Outcome(Difference(tuple(steps), kind, words), applied)
            applied += bool(before.models) and sides.stock.state is not before
    return Outcome(None, applied)


def _step(writer: Writer, state: ProjectState) -> Step:
    made = models_of(state)
    if not made:
        return project.migration(writer, state)
    host = writer.rng.randrange(HOSTS)
    if writer.happens(0.25):
        return replace(application.step(writer, made), host=host)

    migration = project.migration(writer, state)
    operations = []
    for operation in (*_readers(writer, state), *migration.children):
        operations.append(operation)
        for writing_host in range(HOSTS):
            write = Step("code", writer.pick(WRITES)(writer, writer.pick(made)))
            operations.append(Step("beside", children=(write,), host=writing_host))
    return replace(migration, children=tuple(operations), host=host)


def _readers(writer: Writer, state: ProjectState) -> list[Step]:
    tables = [table_of(model) for model in state.models.values() if has_mark(model)]
    if not tables or writer.happens(0.3):
        return []
    sql = writer.pick(READERS).replace("{table}", writer.pick(tables)).replace("{n}", writer.new(""))
    return [Step("operation", f"migrations.RunSQL({sql!r}, migrations.RunSQL.noop)")]
