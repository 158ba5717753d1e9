"""Beside `default`, management commands cover both databases or are refused, and a migration stays in its own."""

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.slow

SETTINGS = """
default = {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASES["default"]["NAME"] + "-default"}
DATABASES = {"default": default, "replicated": DATABASES["default"]}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG["DATABASE"] = "replicated"
"""
MODELS = """
from django.db import models
from raftlog.models import ReplicatedModel

class Visit(models.Model):
    id = models.AutoField(primary_key=True)

class Flag(ReplicatedModel):
    id = models.AutoField(primary_key=True)
"""
COMMANDS = """
from raftlog import command
from shop.models import Flag, Visit

@command(time_limit=30)
def count_visited():
    return Flag.objects.filter(pk__in=Visit.objects.values("pk")).count()
"""
MIGRATION = """
from django.core.management import call_command
from django.db import connections, models
from django.db.migrations import *

ID = ("id", models.AutoField(primary_key=True))

def copy(source, target):
    def run(apps, editor):
        for row in apps.get_model("shop", source).objects.all():
            apps.get_model("shop", target).objects.create(pk=row.pk)
    return run

class Migration(Migration):
    dependencies = {}
    operations = [{}]
"""
PRELUDE = """
import contextlib, io, django, pytest
django.setup()
from django.core.management import CommandError, call_command
from django.db import NotSupportedError, connections

def manage(line):
    with contextlib.redirect_stdout(io.StringIO()) as output:
        call_command(*line.split())
    return output.getvalue()

def keys(alias, table):
    with connections[alias].cursor() as cursor:
        return [key for (key,) in cursor.execute(f"SELECT id FROM {table}")]

def execute(alias, sql):
    connections[alias].cursor().execute(sql)

def having(table):
    return [each.alias for each in connections.all() if table in each.introspection.table_names()]
"""
FLAGS = "apps.get_model('shop', 'Flag').objects"
INITIAL = "CreateModel('Visit', [ID]), CreateModel('Flag', [ID])"


@pytest.fixture
def run(tmp_path):
    """Write the migrations of `shop`, each of which depends on the one before, and run the program."""

    def run(program, *migrations, models=MODELS, files=None):
        texts = {"shop/models.py": models, "shop/commands.py": COMMANDS * (models == MODELS)} | (files or {})
        for number, operations in enumerate(migrations, start=1):
            dependencies = [("shop", f"000{number - 1}_step")] * (number > 1)
            texts[f"shop/migrations/000{number}_step.py"] = MIGRATION.format(dependencies, operations)
        for name, text in texts.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).with_name("__init__.py").touch()
            (tmp_path / name).write_text(text)
        apps = sorted({name.partition("/")[0] for name in texts})
        done = run_alone(tmp_path, PRELUDE + program, apps=apps, settings=SETTINGS)
        assert done.returncode == 0, done.stderr

    return run


def test_migrate_covers_both_databases_unless_it_names_one_or_runs_in_a_test(run):
    program = """
from django.test.utils import setup_test_environment
manage("migrate --database=default")
manage("migrate --check --database=default")
with pytest.raises(SystemExit):
    manage("migrate --check")
assert "shop.0001_step" in manage("migrate --plan").partition("Database 'replicated'")[2]
assert having("shop_flag") == []
manage("migrate")
manage("migrate --check")
assert (having("shop_visit"), having("shop_flag")) == (["default"], ["replicated"])
manage("migrate shop zero")
assert having("shop_visit") == having("shop_flag") == []
setup_test_environment()
manage("migrate")
assert (having("shop_visit"), having("shop_flag")) == (["default"], [])
"""
    run(program, INITIAL)


def test_no_replicated_model_is_skipped_silently(run):
    program = """
manage("migrate")
for line in ("dumpdata", "dumpdata shop", "dumpdata shop.Flag", "loaddata both", "flush --noinput"):
    with pytest.raises(CommandError, match="would skip .*--database=replicated"):
        manage(line)
assert keys("default", "shop_visit") == []
manage("loaddata both --exclude=shop.Flag")
manage("loaddata both --database=replicated")
assert "shop.visit" in manage("dumpdata --exclude=shop.Flag")
assert "shop.visit" in manage("dumpdata shop.Visit")
assert "shop.flag" in manage("dumpdata --database=replicated")
manage("flush --noinput --database=default")
assert (keys("default", "shop_visit"), keys("replicated", "shop_flag")) == ([], [1])
"""
    fixture = '[{"model": "shop.visit", "pk": 1, "fields": {}}, {"model": "shop.flag", "pk": 1, "fields": {}}]'
    run(program, INITIAL, files={"shop/fixtures/both.json": fixture})


@pytest.mark.parametrize("other_file", ["seed.default.json", "seed.json", "unrelated.json"])
def test_loaddata_does_not_skip_the_file_of_the_replicated_database(run, other_file):
    program = """
manage("migrate")
for label in ("seed", "seed.json"):
    with pytest.raises(CommandError, match="would skip .*seed.replicated.json. Pass --database=replicated"):
        manage(f"loaddata {label}")
assert keys("default", "shop_visit") == []
manage("loaddata visit")
manage("loaddata seed.replicated.json --database=replicated")
assert keys("default", "shop_visit") == keys("replicated", "shop_flag") == [1]
"""
    fixture = '[{{"model": "shop.{}", "pk": 1, "fields": {{}}}}]'
    models = {other_file: "visit", "visit.json": "visit", "seed.replicated.json": "flag"}
    run(program, INITIAL, files={f"shop/fixtures/{name}": fixture.format(model) for name, model in models.items()})


@pytest.mark.parametrize(
    ("operation", "alias"),
    [
        ("RunSQL('CREATE INDEX visits ON shop_visit (id)'{})", "replicated"),
        (f"RunPython(lambda apps, editor: {FLAGS}.using(editor.connection.alias).create(){{}})", "default"),
    ],
    ids=["RunSQL", "RunPython"],
)
def test_a_data_migration_that_fails_on_the_wrong_database_names_the_hint_that_cures_it(run, operation, alias):
    def app_without_models(options):
        text = MIGRATION.format([("shop", "0001_step")], operation.format(options))
        return {"core/migrations/0001_old.py": text, "core/models.py": ""}

    hints = f"hints={{'replicated': {alias == 'default'}}}"
    program = f"""
with pytest.raises(Exception, match="no such table.*\\n.* of core.0001_old has failed on {alias!r}.*{hints}"):
    manage("migrate")
"""
    run(program, INITIAL, files=app_without_models(""))
    run("manage('migrate')", INITIAL, files=app_without_models(f", {hints}"))


def test_dumpdata_refuses_scheduled_calls_and_ignores_a_proxy(run):
    program = """
manage("migrate")
with pytest.raises(CommandError, match="would skip raftlog.ScheduledCall"):
    manage("dumpdata raftlog.ScheduledCall")
manage("dumpdata --exclude=shop.Flag")
"""
    run(program, INITIAL, models=f"{MODELS}\nclass Beta(Flag):\n    class Meta:\n        proxy = True")


@pytest.mark.parametrize(
    ("write", "is_replicated"),
    [
        ("connections['default'].cursor().execute('INSERT INTO shop_visit DEFAULT VALUES')", False),
        ("apps.get_model('shop', 'Flag').objects.get_or_create(pk=1)", True),
        ("__import__('shop.commands').commands.count_visited.propose()", True),
    ],
    ids=["raw SQL", "ORM", "command"],
)
def test_a_data_migration_cannot_write_to_the_other_database(run, write, is_replicated):
    program = f"""
manage("migrate shop 0001")
with pytest.raises(NotSupportedError, match="shop.0002_step .*'replicated': {is_replicated}"):
    manage("migrate --database={"default" if is_replicated else "replicated"}")
assert keys("default", "shop_visit") == keys("replicated", "shop_flag") == []
"""
    run(program, INITIAL, f"RunPython(lambda apps, editor: {write})")


COPY = "RunPython(copy('Visit', 'Flag'), hints={'replicated': True})"
NO_COPY = "RunPython(lambda apps, editor: None, hints={'replicated': True})"
DROP_IN_SQL = "RunSQL('DROP TABLE shop_visit', hints={'replicated': False}, state_operations=[DeleteModel('Visit')])"


@pytest.mark.parametrize(
    "release",
    [[f"{COPY}, DeleteModel('Visit')"], [COPY, "DeleteModel('Visit')"], [COPY, DROP_IN_SQL]],
    ids=["one migration", "two migrations", "RunSQL"],
)
def test_a_table_is_dropped_only_after_its_copy(run, release):
    run("manage('migrate'); execute('default', 'INSERT INTO shop_visit VALUES (7)')", INITIAL)
    program = """
for _ in range(2):
    with pytest.raises(CommandError, match="shop.0002_step has yet to run for 'replicated'"):
        manage("migrate --database=default")
manage("migrate")
assert (keys("replicated", "shop_flag"), having("shop_visit")) == ([7], [])
"""
    run(program, INITIAL, *release, models=MODELS.replace("class Visit", "class Other"))


def test_the_migrations_and_their_records_are_not_read_again_for_each_drop(run):
    program = """
from unittest.mock import patch
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

def reads_of(line):
    def counting(owner, name):
        return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))

    with counting(MigrationLoader, "load_disk") as loads, counting(MigrationRecorder, "applied_migrations") as reads:
        manage(line)
    return loads.call_count, reads.call_count

manage("migrate shop 0001 --database=default")
manage("migrate shop --database=replicated")
one_drop = reads_of("migrate shop 0003 --database=default")
three_drops = reads_of("migrate shop 0009 --database=default")
assert one_drop == three_drops, (one_drop, three_drops)
assert one_drop[0] == 2  # Django's and raftlog's
"""
    add = f"{NO_COPY}, AddField('Visit', 'count', models.IntegerField(null=True))"
    run(program, INITIAL, *[add, "RemoveField('Visit', 'count')"] * 4)


def test_a_later_drop_waits_for_a_copy_that_follows_an_earlier_drop(run):
    program = """
manage("migrate shop 0001")
with pytest.raises(CommandError, match="0004_step drops .* shop.0003_step has yet to run for 'replicated'"):
    manage("migrate --database=default")
"""
    earlier = "AddField('Visit', 'count', models.IntegerField(null=True)), RemoveField('Visit', 'count')"
    run(program, INITIAL, earlier, NO_COPY, DROP_IN_SQL)


def test_a_kept_test_database_does_not_wait_for_a_copy(run):
    program = """
from django.test import utils
for each in connections.all():
    each.settings_dict["TEST"]["NAME"] = each.settings_dict["NAME"] + "-test"
utils.setup_test_environment()
utils.setup_databases(verbosity=0, interactive=False, keepdb=True)
"""
    run(program, INITIAL)
    release = [NO_COPY, "DeleteModel('Visit')"]
    run(program, INITIAL, *release, models=MODELS.replace("Visit(models.Model)", "Other"))


def test_dropping_an_index_does_not_wait_for_a_copy(run):
    run("manage('migrate')", INITIAL)
    drop = "RunSQL('DROP INDEX IF EXISTS old', hints={'replicated': False})"
    run("manage('migrate --database=default')", INITIAL, NO_COPY, drop)


def test_a_rollback_drops_a_table_only_after_its_copy(run):
    program = """
manage("migrate")
execute("default", "INSERT INTO shop_visit VALUES (7)")
manage("migrate shop 0001")
assert (keys("replicated", "shop_flag"), having("shop_visit")) == ([7], [])
"""
    back = "RunPython(RunPython.noop, copy('Visit', 'Flag'), hints={'replicated': True})"
    run(program, "CreateModel('Flag', [ID])", f"CreateModel('Visit', [ID]), {back}")


def test_a_renamed_model_keeps_its_content_type(run):
    only_flag = MODELS.partition("class Visit")[0] + "class Flag(ReplicatedModel): pass"
    run("manage('migrate')", "CreateModel('Flag', [ID])", models=only_flag)
    program = """
from django.contrib.contenttypes.models import ContentType
before = ContentType.objects.get(app_label="shop").pk
manage("migrate")
assert list(ContentType.objects.filter(app_label="shop").values_list("pk", "model")) == [(before, "feature")]
"""
    run(
        program,
        "CreateModel('Flag', [ID])",
        "RenameModel('Flag', 'Feature')",
        models=only_flag.replace("Flag", "Feature"),
    )


@pytest.mark.parametrize(
    "rename", ["AlterModelTable('Flag', 'flags_flag')", "RunSQL(SQL, hints={'replicated': True})"], ids=["ORM", "SQL"]
)
def test_a_new_database_gets_the_table_of_a_model_that_has_moved_to_another_app(run, rename):
    rename = rename.replace("(SQL", "('ALTER TABLE shop_flag RENAME TO flags_flag'")
    leave = f"SeparateDatabaseAndState([{rename}], [DeleteModel('Flag')])"
    arrive = MIGRATION.format([("shop", "0002_step")], "SeparateDatabaseAndState([], [CreateModel('Flag', [ID])])")
    files = {
        "flags/models.py": "from raftlog.models import ReplicatedModel\nclass Flag(ReplicatedModel): pass",
        "flags/migrations/0001_initial.py": arrive,
    }
    program = "manage('migrate'); assert having('flags_flag') == ['replicated']"
    run(program, INITIAL, leave, models=MODELS.partition("class Flag")[0], files=files)


def test_a_subquery_across_the_databases_is_not_told_to_migrate(run):
    program = """
from shop.commands import count_visited
manage("migrate")
with pytest.raises(Exception, match="shop.Visit, which is not. .* cannot cross databases") as raised:
    count_visited.propose()
assert "migrate" not in str(raised.value)
"""
    run(program, INITIAL)
