"""A model moves back to `default` by the same steps, and no process serves a table that its rows have left."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

MODELS = """
class Key(models.Model):
    name = models.CharField(max_length=40, unique=True, db_index=True)
    size = models.IntegerField(default=0, db_index=True)
"""
NAMES = "sorted(Key.objects.values_list('name', flat=True))"
MOVE = ("raft", "move", "--noinput")
STEPS = f"call_command('migrate'); call_command(*{MOVE})\n"


@pytest.fixture(scope="module")
def moved_directory(tmp_path_factory):
    with stock_project(tmp_path_factory.mktemp("moved")) as project:
        project.define(MODELS)
        project.run("call_command('makemigrations'); call_command('migrate')\nKey.objects.create(name='revoked')")
        project.add_raftlog("shop")
        project.manage("migrate")
        for name in "ab":
            copy_database(project.directory / f"{name}.sqlite3", project.directory / f"{name}.before")
        project.run(STEPS + "Key.objects.all().delete(); Key.objects.create(name='new')")
        return project.directory


@pytest.fixture
def project(moved_directory, tmp_path):
    """The model has moved, and the replicated database has since replaced its row."""
    shutil.copytree(moved_directory, tmp_path, dirs_exist_ok=True)
    with stock_project(tmp_path) as project:
        project.add_raftlog("shop")
        yield project


def copy_database(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


def in_default(project, sql):
    with closing(sqlite3.connect(project.directory / "a.sqlite3")) as default, default:
        return default.execute(sql).fetchall()


def refuses_queries(project):
    return "run `manage.py raft move`" in project.run("Key.objects.count()", code=1).lower()


def test_a_model_moves_back_there_and_back_again_and_the_project_removes_raftlog(project):
    names = ["new"]
    for labels in ((), ("shop",), ()):
        project.replicate(*labels)
        assert refuses_queries(project)
        assert "shop.Key. If this is the release from before that move" in project.manage("migrate")
        assert refuses_queries(project)
        project.manage(*MOVE)
        names.append(f"x{len(names)}")
        assert project.evaluate(NAMES, after=f"Key.objects.create(name={names[-1]!r})") == names

    project.remove_raftlog()
    project.define(MODELS.replace(", db_index=True", ""))
    migrate = "call_command('makemigrations'); call_command('migrate')"
    assert project.evaluate(f"[{NAMES}, Key.objects.create().pk]", after=migrate) == [names, 6]


def test_a_model_that_was_always_replicated_moves_to_default(tmp_path):
    with stock_project(tmp_path) as project:
        project.define(MODELS)
        project.add_raftlog("shop")
        project.run("call_command('makemigrations'); call_command('migrate'); Key.objects.create(name='a')")
        project.replicate()

        assert refuses_queries(project)
        assert project.evaluate(NAMES, after=STEPS) == ["a"]


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_an_old_table_with_its_former_name_is_not_served(project, is_of_earlier_release):
    if is_of_earlier_release:
        in_default(project, "DELETE FROM django_migrations WHERE app = 'raftlog.move'")
    in_default(project, "ALTER TABLE shop_key_moved RENAME TO shop_key")
    project.replicate()

    assert refuses_queries(project)
    assert "differ from its 1 in 'replicated'" in project.run(STEPS, code=1)
    in_default(project, "ALTER TABLE shop_key RENAME TO shop_key_moved")
    assert project.evaluate(NAMES, after=STEPS) == ["new"]


def test_a_move_that_the_earlier_release_has_recorded_is_undone(project):
    in_default(project, "DELETE FROM django_migrations WHERE app = 'raftlog.move'")
    project.run("""
        with connections["replicated"].cursor() as cursor:
            cursor.execute("UPDATE django_migrations SET name = 'moved 1:5f shop_key' WHERE app = 'raftlog.move'")
    """)
    assert "nothing to move" in project.manage(*MOVE)
    project.replicate()

    assert project.evaluate(NAMES, after=STEPS) == ["new"]


def test_after_a_restore_of_default_the_old_rows_neither_return_nor_are_served(project):
    copy_database(project.directory / "a.before", project.directory / "a.sqlite3")

    assert "The databases disagree on shop.Key" in project.run(STEPS, code=1)
    assert project.evaluate(NAMES) == ["new"]
    project.replicate()
    assert refuses_queries(project)
    project.replicate("shop")
    assert project.evaluate(NAMES, after=f"call_command(*{MOVE}, '--keep', 'shop.Key')") == ["new"]


def test_after_a_restore_of_the_replicated_database_the_move_is_refused(project):
    shutil.rmtree(project.directory / "raft")
    for path in project.directory.glob("b.sqlite3*"):
        path.unlink()

    assert "only 'default' records that its rows were moved" in project.run(STEPS, code=1)
    assert refuses_queries(project)
    in_default(project, "ALTER TABLE shop_key_moved RENAME TO shop_key")
    assert project.evaluate(NAMES, after=STEPS) == ["revoked"]


def test_a_running_process_with_the_former_router_fails(project):
    program = f"""
        import pathlib, subprocess, sys
        Key.objects.count()
        pathlib.Path("routers.py").write_text(pathlib.Path("routers.py").read_text().replace("('shop',)", "()"))
        for arguments in (["migrate"], {MOVE}):
            subprocess.run([sys.executable, "-m", "django", *arguments], check=True)
        Key.objects.create(name="lost")
    """
    assert "no such table: shop_key" in project.run(program, code=1)
    assert project.evaluate(NAMES) == ["new"]


def test_each_kind_of_model_works_without_the_other_database(project):
    settings = (project.directory / "project_settings.py").read_text()
    for alias, query, expected in (("default", NAMES, ["new"]), ("replicated", "User.objects.count()", 0)):
        project.write(
            "project_settings.py", f"{settings}DATABASES[{alias!r}]['NAME'] = '.'\n"
        )  # which cannot be opened
        assert project.evaluate(query) == expected


def test_a_migration_that_would_miss_the_replicated_rows_is_refused_before_anything_changes(project):
    project.replicate()
    project.add_migration(
        "0002_more", "0001_initial", "migrations.AddField('Key', 'n', models.IntegerField(null=True))"
    )

    for arguments in (["raft", "move", "--dry-run"], ["migrate"]):
        assert "shop.0002_more would miss the rows of shop.Key" in project.manage(*arguments, code=1)
    assert in_default(project, "SELECT name FROM sqlite_master WHERE name = 'shop_key'") == []


def test_an_interrupted_move_is_cancelled_once_the_router_returns(project):
    project.replicate()
    project.run(
        "import os, raftlog.contrib.beside_default.moving.move as m\nm._compare = lambda *args: os._exit(9)\n" + STEPS,
        code=9,
    )
    project.replicate("shop")

    assert refuses_queries(project)
    assert project.evaluate(NAMES, after=STEPS) == ["new"]


@pytest.mark.parametrize("new", ["sqlite", pytest.param("postgresql", marks=pytest.mark.postgresql)])
def test_an_old_row_does_not_keep_a_replicated_row_from_being_deleted(tmp_path, new):
    models = """
        from raftlog.models import ReplicatedModel

        class Team(ReplicatedModel):
            pass

        class Player({}):
            team = models.ForeignKey(Team, models.{})
    """
    with stock_project(tmp_path, "sqlite", new) as project:
        project.define(models.format("ReplicatedModel", "CASCADE"))
        project.add_raftlog()
        migrate = "call_command('makemigrations'); call_command('migrate')\n"
        project.run(migrate + "Player.objects.create(team=Team.objects.create())")
        project.define(models.format("models.Model", "DO_NOTHING, db_constraint=False"))

        project.run(migrate + STEPS)

        assert project.evaluate("Player.objects.get().team_id", after="Team.objects.all().delete()") == 1


@pytest.mark.parametrize("old", VENDORS)
def test_a_model_that_was_renamed_after_its_move_moves_back(tmp_path, old):
    models = MODELS + "    class Meta: indexes = [models.Index(fields=['size'], name='by_size')]"
    with stock_project(tmp_path, old) as project:
        project.define(models)
        project.run("call_command('makemigrations'); call_command('migrate'); Key.objects.create(name='a')")
        project.add_raftlog("shop")
        project.run(STEPS)
        project.define(models.replace("Key", "Token"))
        project.add_migration("0002_rename", "0001_initial", "migrations.RenameModel('Key', 'Token')")
        project.manage("migrate")
        project.replicate()

        assert project.evaluate("Token.objects.get().name", after=STEPS) == "a"


def test_rows_that_a_restore_has_brought_back_are_not_served_when_the_router_returns(project, moved_directory):
    project.replicate()
    project.run(STEPS + "Key.objects.update(name='newer')")
    shutil.rmtree(project.directory / "raft")
    for path in project.directory.glob("b.sqlite3*"):
        path.unlink()
    shutil.copytree(moved_directory / "raft", project.directory / "raft")
    copy_database(moved_directory / "b.sqlite3", project.directory / "b.sqlite3")
    project.replicate("shop")
    project.manage("migrate")

    assert refuses_queries(project)
    assert "differ from its 1 in 'default'" in project.manage(*MOVE, code=1)
    assert project.evaluate(NAMES, after="Key.objects.using('replicated').all().delete()\n" + STEPS) == ["newer"]
