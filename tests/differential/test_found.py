"""Programs that once ended otherwise with raftlog, as small as the differential test made them."""

import pytest

from tests.differential.run import run_steps
from tests.differential.steps import Step

KEY = "('id', models.BigAutoField(primary_key=True)), ('mark', models.IntegerField(default=0))"
CREATE = f"migrations.CreateModel('Thing', [{KEY}])"
CREATE_THING = "note(row(Thing.objects.using(db).create(mark=1)))"


def migrate(*operations):
    return Step("migrate", children=tuple(Step("operation", text) for text in operations))


def atomic(*texts):
    return Step("atomic", children=tuple(Step("code", text) for text in texts))


FOUND = {
    "the ORM took a key of its block after TRUNCATE had set the sequence back": (
        "postgresql",
        migrate(CREATE),
        Step("code", CREATE_THING),
        atomic(
            "run('TRUNCATE shop_thing RESTART IDENTITY')",
            CREATE_THING,
            "run('INSERT INTO shop_thing (mark) VALUES (2), (3)')",
        ),
    ),
    "the ORM took a key of its block after setval()": (
        "postgresql",
        migrate(CREATE),
        Step("code", CREATE_THING),
        atomic(
            "run(\"SELECT setval('shop_thing_id_seq', 1)\")",
            "run('INSERT INTO shop_thing (mark) VALUES (2)')",
            CREATE_THING,
        ),
    ),
    "a row that breaks a constraint that is NOT VALID was touched before the next migration": (
        "postgresql",
        migrate(CREATE),
        Step("code", "note(row(Thing.objects.using(db).create(mark=-1)))"),
        migrate(
            "postgres_operations.AddConstraintNotValid("
            "'Thing', models.CheckConstraint(condition=Q(mark__gt=0), name='positive'))"
        ),
        migrate("migrations.AddField('Thing', 'other1', models.IntegerField(null=True))"),
    ),
    "a new column got computed values, and an old row breaks a constraint that is NOT VALID": (
        "postgresql",
        migrate(CREATE),
        Step("code", "note(row(Thing.objects.using(db).create(mark=-1)))"),
        migrate(
            "postgres_operations.AddConstraintNotValid("
            "'Thing', models.CheckConstraint(condition=Q(mark__gt=0), name='positive'))"
        ),
        migrate("migrations.AddField('Thing', 'any1', models.FloatField(db_default=functions.Random()))"),
        Step("code", "note(row(Thing.objects.using(db).create(mark=-2)))"),
    ),
    "rows were deleted, and their table was renamed in the same migration": (
        "postgresql",
        migrate(
            CREATE, f"migrations.CreateModel('Child', [{KEY}, ('to', models.ForeignKey('shop.Thing', models.CASCADE))])"
        ),
        Step("code", CREATE_THING),
        migrate(
            "migrations.RunPython(lambda apps, editor: "
            "apps.get_model('shop', 'Thing').objects.using(editor.connection.alias).all().delete())",
            "migrations.RenameModel('Thing', 'Renamed')",
        ),
    ),
    "the same on SQLite, in a transaction of the project's own": (
        "sqlite3",
        migrate(
            CREATE, f"migrations.CreateModel('Child', [{KEY}, ('to', models.ForeignKey('shop.Thing', models.CASCADE))])"
        ),
        Step("code", CREATE_THING),
        atomic("run('DELETE FROM shop_thing')", "run('ALTER TABLE shop_thing RENAME TO renamed')"),
        Step("code", "note(run('SELECT count(*) FROM renamed'))"),
    ),
    "a reference that dangled was met on the other hosts only, since its table was renamed": (
        "sqlite3",
        migrate(
            CREATE, f"migrations.CreateModel('Child', [{KEY}, ('to', models.ForeignKey('shop.Thing', models.CASCADE))])"
        ),
        Step("code", "Child.objects.using(db).create(to=Thing.objects.using(db).create(mark=1))"),
        atomic("run('DELETE FROM shop_thing')", "run('ALTER TABLE shop_thing RENAME TO renamed')"),
    ),
    "a trigger fired for values that came from the origin": (
        "sqlite3",
        migrate(CREATE),
        Step("code", CREATE_THING),
        migrate(
            "migrations.AddField('Thing', 'any1', models.FloatField(db_default=functions.Random()))",
            "migrations.RunSQL('CREATE TABLE audit (id integer PRIMARY KEY, what text)')",
            "migrations.RunSQL('CREATE TRIGGER audited AFTER UPDATE ON shop_thing BEGIN "
            "INSERT INTO audit (what) VALUES (NEW.mark); END')",
        ),
    ),
    "a check of foreign keys did not see a new table": (
        "sqlite3",
        Step("code", "run('CREATE TABLE parent (id integer)')"),
        Step("code", "run('CREATE TABLE child (id integer REFERENCES parent (id))')"),  # refused: the parent has no key
        Step("code", "note(run('PRAGMA foreign_key_check'))"),
    ),
    "a migration that failed before it had changed a table skipped the check of foreign keys": (
        "sqlite3",
        migrate(CREATE),
        migrate(
            "migrations.RunPython(lambda apps, editor: "
            "apps.get_model('shop', 'Thing').objects.using(editor.connection.alias).create(mark=None))"
        ),
    ),
}
MARKS = {"sqlite3": pytest.mark.slow, "postgresql": pytest.mark.postgresql}


@pytest.mark.parametrize(
    ("name", "engine"), [pytest.param(name, engine, marks=MARKS[engine]) for name, (engine, *_) in FOUND.items()]
)
def test_it_ends_as_on_djangos_own_backend(name, engine, django_db_blocker):
    _, *steps = FOUND[name]
    with django_db_blocker.unblock():
        assert run_steps(engine, steps) is None
