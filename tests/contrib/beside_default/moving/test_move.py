"""Before `raft move`, a model's queries fail. The command loses no row of either table, and can be repeated."""

import json
import shutil
import sqlite3
from contextlib import closing

import pytest

from raftlog.utils import hints
from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import exhaustive

pytestmark = pytest.mark.processes

MODELS = """
class Hook(models.Model):
    name = models.CharField(max_length=40)

class Urgent(Hook):
    class Meta:
        proxy = True

class Unused(models.Model):
    pass
"""
SEED = """migrations.RunPython(lambda apps, editor: [
    apps.get_model("shop", "Hook").objects.using(editor.connection.alias).create(name=name) for name in "abc"
])"""
NAMES = "sorted(Hook.objects.values_list('name', flat=True))"
MOVE = ("raft", "move", "--noinput")
REMINDER = "no longer read: shop.Hook"
COPY_BY_SCRIPT = """
Hook.objects.using("replicated").all().delete()
for row in Hook.objects.using("default"):
    row.save_base(using="replicated", raw=True, force_insert=True)
"""


@pytest.fixture(scope="module")
def stock_directory(tmp_path_factory):
    with stock_project(tmp_path_factory.mktemp("stock")) as project:
        project.define(MODELS)
        project.manage("makemigrations", "shop")
        project.add_migration("0002_seed", "0001_initial", SEED)
        project.run("call_command('migrate'); Hook.objects.filter(name='c').delete(); Hook.objects.create(name='d')")
        return project.directory


@pytest.fixture
def stock(stock_directory, tmp_path):
    """Of the three seeded rows, one has been deleted, and a fourth has been added."""
    shutil.copytree(stock_directory, tmp_path, dirs_exist_ok=True)
    with stock_project(tmp_path) as project:
        yield project


@pytest.fixture
def project(stock):
    stock.add_raftlog("shop")
    assert REMINDER in stock.manage("migrate")
    return stock


def in_default(project, sql):
    with closing(sqlite3.connect(project.directory / "a.sqlite3")) as default, default:
        return default.execute(sql).fetchall()


def test_routed_queries_fail_until_the_move_and_then_see_only_the_old_rows(project):
    program = """
        import asyncio

        def outcome(query):
            try:
                return query()
            except NotSupportedError as error:
                return "refused" if "raft move" in str(error) else error

        async def iterate():
            return [hook.name async for hook in Hook.objects.aiterator()]

        queries = [Hook.objects.count, Urgent.objects.count, Hook(name="new").save, lambda: asyncio.run(iterate())]
        before = [outcome(query) for query in [*queries, Hook.objects.using("default").count, Unused.objects.count]]
        call_command("raft", "move", "--noinput")
    """
    before, after = project.evaluate(f"[before, {NAMES}]", after=program)

    assert before == ["refused"] * 4 + [3, 0]
    assert after == ["a", "b", "d"]
    assert in_default(project, "SELECT name FROM shop_hook_moved") == [("a",), ("b",), ("d",)]
    assert REMINDER not in project.manage("migrate")
    assert "nothing to move" in project.manage(*MOVE)


@pytest.mark.long("integration")
def test_a_join_that_names_an_alias_is_not_stopped(stock):
    stock.append("shop/models.py", "class Signed(Hook):\n    pass\n")
    stock.run("call_command('makemigrations'); call_command('migrate'); Signed.objects.create(name='e')")
    stock.add_raftlog("shop")

    assert stock.evaluate("Signed.objects.using('default').get(name='e').name") == "e"


@pytest.mark.long("integration")
def test_the_command_lists_the_models_and_asks(project):
    declined = project.manage("raft", "move", answer="no\n", code=1)

    assert "shop.Hook 3 3 replace the rows that migrations have added" in " ".join(declined.split())
    assert in_default(project, "SELECT count(*) FROM shop_hook") == [(3,)]
    moved = json.loads(project.manage(*MOVE, "--json"))["models"]
    assert moved["shop.Hook"] == {"copied": 3, "old_table": "shop_hook_moved"}


@pytest.mark.long("integration")
def test_a_node_can_start_before_the_move(project):
    assert "NotMoved" not in project.manage("raft", "check-host")


@pytest.mark.parametrize("write", ["update(name='mine')", *exhaustive("create(name='mine')")])
def test_rows_that_the_project_has_written_are_not_discarded(project, write):
    project.run(f"Hook.objects.using('replicated').{write}")

    assert "--keep shop.Hook\n" in project.manage(*MOVE, code=1)
    assert "mine" in project.evaluate(NAMES, after="call_command('raft', 'move', '--noinput', '--keep', 'shop.hook')")


@pytest.mark.long("integration")
def test_a_table_that_a_script_has_filled_works_even_once_it_is_emptied(project):
    assert project.evaluate(NAMES, after=COPY_BY_SCRIPT) == ["a", "b", "d"]
    assert REMINDER in project.manage("migrate")
    project.run("Hook.objects.all().delete(); call_command('migrate')")

    assert project.evaluate(NAMES) == []


@pytest.mark.parametrize("step", ["_compare", "old_tables.finish_leaving"])
def test_an_interrupted_move_can_be_repeated(project, step):
    kill = "lambda *args: os._exit(9)"
    project.run(
        f"import os, raftlog.contrib.beside_default.moving.move as m\nm.{step} = {kill}\ncall_command(*{MOVE})", code=9
    )
    has_committed = step != "_compare"
    project.run("Hook.objects.create(name='e')", code=0 if has_committed else 1)

    project.manage(*MOVE)

    assert project.evaluate(NAMES) == ["a", "b", "d", *"e" * has_committed]


@pytest.mark.long("integration")
def test_migrate_creates_a_table_whose_migration_the_replicated_database_has_skipped(stock):
    stock.add_migration("0003_index", "0002_seed", "migrations.RunSQL('CREATE INDEX by_name ON shop_hook (name)')")
    stock.add_raftlog()
    stock.manage("migrate")
    stock.replicate("shop")

    assert "Run `manage.py raft move`" in stock.run("Hook.objects.count()", code=1)
    assert "without the RunSQL of shop.0003_index" in stock.manage("migrate")
    assert stock.evaluate(NAMES, after=f"call_command(*{MOVE})") == ["a", "b", "d"]


@pytest.mark.parametrize(
    "operation",
    [
        "migrations.RunPython(lambda apps, editor: apps.get_model('shop', 'Hook').objects.update(name='x'))",
        *exhaustive(
            "migrations.AddField('Hook', 'size', models.IntegerField(default=1))",
            "migrations.RenameField('Hook', 'name', 'title')",
            "migrations.RenameModel('Hook', 'Callback')",
        ),
    ],
)
def test_a_migration_that_would_miss_the_old_rows_is_refused(stock, operation):
    stock.add_migration("0003_change", "0002_seed", operation)
    stock.add_raftlog("shop")

    assert "shop.0003_change would miss the rows of shop.Hook" in stock.manage("migrate", code=1)


@pytest.mark.long("integration")
def test_a_host_without_the_old_table_waits_for_the_move_too(project):
    in_default(project, "DROP TABLE shop_hook")
    project.manage("migrate")

    assert "raft move" in project.run("Hook.objects.count()", code=1)
    assert "has no old table for shop.Hook on this host" in project.manage(*MOVE, code=1)
    assert project.evaluate(NAMES, after=f"call_command(*{MOVE}, '--keep', 'shop.Hook')") == ["a", "b", "c"]


@pytest.mark.parametrize("has_raftlog", [False, *exhaustive(True)])
def test_an_old_row_does_not_keep_its_owner_from_being_deleted(stock, has_raftlog):
    owner = "class Key(models.Model):\n    owner = models.ForeignKey('auth.User', models.{})\n"
    stock.define(MODELS + owner.format("CASCADE"))
    stock.manage("makemigrations")
    stock.run("call_command('migrate'); Key.objects.create(owner=User.objects.create())")
    stock.add_raftlog()
    if has_raftlog:
        stock.manage("migrate")
    stock.replicate("shop")
    stock.define(MODELS + owner.format("DO_NOTHING, db_constraint=False"))

    stock.run(f"call_command('makemigrations'); call_command('migrate'); call_command(*{MOVE})")

    assert stock.evaluate("Key.objects.get().owner_id", after="User.objects.all().delete()") == 1
    assert in_default(stock, "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.long("integration")
def test_an_app_without_migrations_gets_its_relations(tmp_path):
    with stock_project(tmp_path) as project:
        shutil.rmtree(tmp_path / "shop/migrations")
        project.define("""
            class Node(models.Model):
                parent = models.ForeignKey("self", models.CASCADE, null=True)
                links = models.ManyToManyField("self")
        """)
        migrate = "call_command('migrate', run_syncdb=True)"
        project.run(f"{migrate}; Node.objects.create(parent=Node.objects.create()).links.add(1)")
        project.add_raftlog("shop")

        rows = "list(Node.objects.order_by('pk').values_list('parent', 'links'))"
        assert project.evaluate(rows, after=f"{migrate}; call_command(*{MOVE})") == [[None, 2], [1, 1]]


@pytest.mark.long("integration")
def test_a_receiver_that_ignores_the_migrated_alias_does_not_end_the_wait(project):
    receiver = """
        def seed(sender, **kwargs):
            if sender.label == "shop":
                Hook.objects.update_or_create(name="seed")

        models.signals.post_migrate.connect(seed)
    """
    project.append("shop/models.py", receiver)
    project.manage("migrate")

    assert "raft move" in project.run("Hook.objects.count()", code=1)
    assert project.evaluate(NAMES, after=f"call_command(*{MOVE})") == ["a", "b", "d"]


@pytest.mark.long("integration")
def test_a_model_that_is_no_longer_replicated_does_not_stop_a_move(project):
    project.replicate()

    assert "nothing to move" in project.manage(*MOVE)


@pytest.mark.long("integration")
def test_the_plan_says_that_deleted_rows_would_come_back(project):
    project.run(COPY_BY_SCRIPT + "Hook.objects.all().delete()")

    assert "bring back" in " ".join(project.manage("raft", "move", answer="no\n", code=1).split())


@pytest.mark.long("integration")
def test_a_scheduled_call_is_retried_until_the_move(project):
    program = """
        from raftlog.commands.transient import is_transient
        try:
            Hook.objects.count()
        except NotSupportedError as error:
            is_retried = is_transient(error)
    """
    assert project.evaluate("is_retried", after=program)


@pytest.mark.long("integration")
def test_without_default_only_migrations_that_create_no_table_are_applied(project):
    project.append("project_settings.py", "DATABASES['default']['NAME'] = '.'\n")  # a directory cannot be opened
    project.add_migration("0003_sql", "0002_seed", "migrations.RunSQL('SELECT 1')")
    assert "shop.0003_sql... OK" in project.manage("migrate", "--database=replicated")
    assert "raft move" in project.run("Hook.objects.count()", code=1)

    project.add_migration("0004_new", "0003_sql", "migrations.CreateModel('New', [('id', models.AutoField())])")
    assert "shop.0004_new creates a table" in project.manage("migrate", "--database=replicated", code=1)


@pytest.mark.postgresql
@pytest.mark.long("integration")
def test_a_playground_does_not_take_the_rows_of_a_real_database(tmp_path):
    with stock_project(tmp_path, "postgresql") as project:
        project.define(MODELS)
        project.run("call_command('makemigrations'); call_command('migrate'); Hook.objects.create()")
        project.add_raftlog("shop")
        project.manage("migrate")
        project.environment[hints.PLAYGROUND] = "raft-playground"

        assert "outside the playground" in project.manage(*MOVE, code=1)
        assert project.evaluate("Hook.objects.using('default').count()") == 1


@pytest.mark.long("integration")
def test_a_migrate_that_overlaps_the_move_does_not_undo_it(project):
    receiver = f"""
        def move_meanwhile(sender, using, **kwargs):
            if using == "replicated" and sender.label == "shop":
                subprocess.run([sys.executable, "-m", "django", *{MOVE}], check=True)

        import subprocess, sys
        models.signals.post_migrate.connect(move_meanwhile)
        call_command("migrate")
    """
    project.run(receiver)

    assert project.evaluate(NAMES) == ["a", "b", "d"]
    assert "nothing to move" in project.manage(*MOVE)


@pytest.mark.long("integration")
def test_the_rows_of_an_interrupted_migrate_are_not_taken_for_the_projects(project):
    project.run(
        """
        import os
        models.signals.post_migrate.connect(lambda using, **kwargs: using == "replicated" and os._exit(9), weak=False)
        call_command("migrate")
    """,
        code=9,
    )

    assert project.evaluate(NAMES, after=f"call_command(*{MOVE})") == ["a", "b", "d"]


@pytest.mark.long("integration")
def test_a_copy_of_the_replicated_database_leaves_default_alone(project):
    copy = project.directory / "copy.sqlite3"
    with closing(sqlite3.connect(project.directory / "b.sqlite3")) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)
    project.append("project_settings.py", f"DATABASES['replicated']['NAME'] = {str(copy)!r}\n")

    assert "raft repair --moved" in project.manage(*MOVE, code=1)
    assert in_default(project, "SELECT count(*) FROM shop_hook") == [(3,)]
