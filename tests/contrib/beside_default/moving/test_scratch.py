"""The dry run migrates scratch databases, names what fails there, and leaves everything else as it was."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import services
from tests.backends.postgresql import connect
from tests.contrib.beside_default.moving.project import stock_project
from tests.hosts import TIMEOUT
from tests.marks import VENDORS
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

DRY_RUN = ("raft", "move", "--dry-run")
MIGRATION = """
import os, pathlib, tempfile
from django.core.cache import cache
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.db import connections, migrations

def run(apps, editor):
    Product = apps.get_model("shop", "Product")
    {code}

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunPython(run, hints={hints})]
"""
# The worker says who it is, and waits until the test closes the pipe or sends a signal.
PAUSE = """
    if "PAUSE" in os.environ:
        pathlib.Path(tempfile.gettempdir(), f"pid-{os.getpid()}").touch()
        open(os.environ["PAUSE"]).read()
"""


def begin(project):
    project.define("class Product(models.Model): pass")
    project.run("call_command('makemigrations'); call_command('migrate'); Product.objects.create()")
    project.add_raftlog("shop")
    (project.directory / "temporary").mkdir()
    project.environment["TMPDIR"] = str(project.directory / "temporary")
    return project


@pytest.fixture
def project(tmp_path):
    with stock_project(tmp_path) as made:
        yield begin(made)


@pytest.fixture(params=VENDORS)
def any_project(request, tmp_path):
    with stock_project(tmp_path, request.param, request.param) as made:
        yield begin(made)


@pytest.fixture
def postgresql_project(tmp_path):
    with stock_project(tmp_path, "postgresql", "postgresql") as made:
        yield begin(made)


def add_old_migration(project, code, **hints):
    """Add a data migration that the real database has long applied."""
    project.write("shop/migrations/0002_seed.py", MIGRATION.format(code=code, hints=hints))
    project.run("""
        from django.db.migrations.recorder import MigrationRecorder
        MigrationRecorder(connection).record_applied("shop", "0002_seed")
    """)


def files(project):
    return {path: path.read_bytes() for path in project.directory.rglob("*") if path.is_file()}


def administer(sql):
    with connect(services.postgresql("public") | {"NAME": "postgres"}) as admin:
        cursor = admin.execute(sql)
        return cursor.fetchall() if cursor.description else []


def databases_of(directory):
    """Return the scratch databases of the run that has this temporary directory."""
    token = directory.name.removeprefix("raftlog-dry-run-").partition("-")[0]
    return administer(f"SELECT datname FROM pg_database WHERE datname LIKE 'raftlog_dry_run_{token}%'")


def test_a_migration_that_needs_the_old_table_is_named(any_project):
    add_old_migration(any_project, "Product.objects.using('default').exists()")

    text = any_project.manage(*DRY_RUN, code=1)

    assert "the migration shop.0002_seed fails on an empty database for 'replicated'" in text
    assert not list((any_project.directory / "temporary").iterdir())


def test_a_script_that_calls_the_dry_run_is_not_started_again(project):
    script = f"""
        import sys, django
        from django.core.management import call_command
        assert sys.argv[1:] == ["check"], "started again"
        django.setup()
        call_command(*{DRY_RUN})
    """
    project.write("deploy.py", script)

    text = project.run("import subprocess, sys; subprocess.run([sys.executable, 'deploy.py', 'check'], check=True)")

    assert "Nothing prevents this move" in text


def test_a_receiver_that_fails_is_not_taken_for_the_last_migration(project):
    project.append(
        "shop/models.py",
        "\ndef seed(**kwargs): Product.objects.using('default').count()\nmodels.signals.post_migrate.connect(seed)\n",
    )
    assert "a receiver of its signals fails on an empty database for 'default'" in project.manage(*DRY_RUN, code=1)


def test_no_alias_reaches_a_real_database_or_a_test_database(any_project):
    test_database = any_project.another_database(any_project.evaluate("connection.vendor"), "c")
    any_project.append(
        "project_settings.py",
        f"""
        DATABASES["replica"] = DATABASES["default"] | {{"TEST": {{"MIRROR": "default"}}}}
        DATABASES["second"] = dict(DATABASES["default"])
        DATABASES["again"] = dict(DATABASES["replicated"])
        DATABASES["default"]["TEST"] = {{"NAME": {test_database["NAME"]!r}}}
        DATABASES["replicated"]["TEST"] = {{"MIRROR": "default"}}
        DATABASES["kept"] = {test_database!r}
        """,
    )
    any_project.run("connections['kept'].cursor().execute('CREATE TABLE mine (id integer)')")
    code = """
    for alias in ("default", "replicated", "replica", "second", "again"):
        assert "raftlog_dry_run_" in connections[alias].settings_dict["NAME"]
        assert "shop_product" not in connections[alias].introspection.table_names()
    """
    add_old_migration(any_project, code, replicated=False)
    before = files(any_project)

    assert "Nothing prevents" in any_project.manage(*DRY_RUN)

    assert files(any_project) == before
    tables = "[connections[alias].introspection.table_names() for alias in ('kept', 'replicated')]"
    assert any_project.evaluate(tables) == [["mine"], []]


def test_a_migration_gets_its_own_storage_and_cache_and_cannot_spoil_the_json(project):
    project.append(
        "project_settings.py",
        f"""
        MEDIA_ROOT = {str(project.directory / "media")!r}
        backend = "django.core.cache.backends.filebased.FileBasedCache"
        CACHES = {{"default": {{"BACKEND": backend, "LOCATION": {str(project.directory / "cache")!r}}}}}
        """,
    )
    project.write("media/logo", "real")
    project.write("cache/entry.djcache", "real")
    code = "default_storage.delete('logo'); default_storage.save('new', ContentFile(b'')); cache.clear(); print('hi')"
    add_old_migration(project, code)
    before = files(project)

    assert json.loads(project.manage(*DRY_RUN, "--json"))["warnings"] == []
    assert files(project) == before


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("open('report', 'w')", "shop.0002_seed would change"),
        ("os.remove('report')", "shop.0002_seed would change"),
        ("connections['logs'].cursor()", "shop.0002_seed uses DATABASES['logs']"),
    ],
)
def test_a_migration_is_stopped_before_it_reaches_anything_real(project, code, reason):
    project.append("project_settings.py", f"DATABASES['logs'] = {project.another_database('sqlite', 'logs')!r}\n")
    project.write("report", "real")
    add_old_migration(project, code)

    text = project.manage(*DRY_RUN)

    assert "Could not check" in text
    assert reason in text
    assert "Nothing prevents" not in text
    assert (project.directory / "report").read_text() == "real"


@pytest.mark.postgresql
def test_a_role_without_createdb_learns_what_was_not_checked(postgresql_project):
    role = f"raftlog_test_{os.getpid()}_plain"
    administer(f"CREATE ROLE {role} LOGIN PASSWORD 'plain' IN ROLE pg_read_all_data")
    try:
        postgresql_project.append(
            "project_settings.py", f"DATABASES['default'].update(USER={role!r}, PASSWORD='plain')"
        )
        text = postgresql_project.manage(*DRY_RUN)
    finally:
        administer(f"DROP ROLE {role}")

    assert "Could not check that new databases can be migrated" in text
    assert "for 'default', which needs a role with CREATEDB" in text
    assert "Nothing prevents" not in text


@pytest.mark.postgresql
def test_a_migration_that_needs_a_superuser_is_not_taken_for_a_failure(postgresql_project):
    add_old_migration(postgresql_project, "editor.execute('CREATE PUBLICATION everything FOR ALL TABLES')")
    role = f"raftlog_test_{os.getpid()}_creating"
    administer(f"CREATE ROLE {role} LOGIN CREATEDB PASSWORD 'plain' IN ROLE pg_read_all_data")
    administer(f"GRANT SET ON PARAMETER session_replication_role TO {role}")
    try:
        postgresql_project.append(
            "project_settings.py", f"for each in DATABASES.values(): each.update(USER={role!r}, PASSWORD='plain')"
        )
        text = postgresql_project.manage(*DRY_RUN)
    finally:
        administer(f"DROP OWNED BY {role}; DROP ROLE {role}")

    assert "the migration shop.0002_seed needs a privilege that the role lacks" in text
    assert "Nothing prevents" not in text


@contextlib.contextmanager
def paused_dry_run(project):
    """Yield a dry run whose worker is in the middle of a migration, the worker's pid, and their directory."""
    add_old_migration(project, PAUSE)
    os.mkfifo(pipe := project.directory / "pause")
    with subprocess.Popen(
        [sys.executable, "-m", "django", *DRY_RUN],
        cwd=project.directory,
        env=project.environment | {"PAUSE": str(pipe)},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a background job ignores it
    ) as process:
        [mark] = wait_until(lambda: list(Path(project.environment["TMPDIR"]).glob("*/pid-*")), "the migration begins")
        with open(pipe, "w"):
            assert len(databases_of(mark.parent)) == 2
            yield process, int(mark.name.removeprefix("pid-")), mark.parent
        process.wait(TIMEOUT)
    wait_until(lambda: not mark.parent.exists(), "the directory is removed")
    assert databases_of(mark.parent) == []


@pytest.mark.postgresql
def test_two_dry_runs_can_overlap(postgresql_project):
    with paused_dry_run(postgresql_project) as (process, _, directory):
        assert "Nothing prevents" in postgresql_project.manage(*DRY_RUN)
        assert len(databases_of(directory)) == 2
    assert process.returncode == 0


@pytest.mark.postgresql
@pytest.mark.parametrize(
    ("victim", "number"), [("dry run", signal.SIGINT), ("dry run", signal.SIGKILL), ("worker", signal.SIGKILL)]
)
def test_an_interruption_leaves_no_database(postgresql_project, victim, number):
    with paused_dry_run(postgresql_project) as (process, worker, _):
        os.kill(worker if victim == "worker" else process.pid, number)
        process.wait(TIMEOUT)
