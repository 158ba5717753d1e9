"""Without MEMBERS, the first write creates a cluster of one. Reading creates none, so an image build can read."""

import pytest

from tests.lone_process import run_alone
from tests.processes.postgresql_databases import node_databases

PROGRAM = """
import contextlib
import django
django.setup()
from django.core.management import call_command, execute_from_command_line
from raftlog.conf import load_settings

def read(*arguments):
    execute_from_command_line(["manage.py", *arguments])
    assert not load_settings().data_dir.exists(), arguments

read("check", "--database=default")
read("makemigrations", "--check", "--dry-run")
read("showmigrations")
read("migrate", "--plan")
with contextlib.suppress(SystemExit):
    read("migrate", "--check")
    raise AssertionError("the migrations are not applied")
read("sqlmigrate", "auth", "0001")
read("sqlmigrate", "auth", "0008")
read("inspectdb")
read("collectstatic", "--noinput")

call_command("migrate", "contenttypes")
assert load_settings().data_dir.exists()
call_command("migrate", "contenttypes", "--check")
"""
STATIC_FILES = 'STATIC_URL, STATIC_ROOT = "static/", RAFTLOG["DATA_DIR"] + "-static"\n'
TUNED = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL; PRAGMA optimize"}

READ_THEN_WRITE = """
from concurrent.futures import ThreadPoolExecutor
import django
django.setup()
from django.db import connection, transaction
from raftlog.conf import load_settings

with ThreadPoolExecutor(8) as pool:
    assert not any(pool.map(lambda _: connection.introspection.table_names(), range(8)))
with transaction.atomic(), connection.cursor() as cursor:
    assert connection.introspection.table_names() == []
    assert not load_settings().data_dir.exists()
    cursor.execute("CREATE TABLE note (id integer PRIMARY KEY)")
assert "note" in connection.introspection.table_names()
"""


def read_and_migrate(directory, database):
    settings = f"{STATIC_FILES}DATABASES['default'] |= {database!r}"
    ended = run_alone(directory, PROGRAM, apps=["django.contrib.staticfiles"], settings=settings)
    assert ended.returncode == 0, ended.stderr
    assert "[ ] 0001_initial" in ended.stdout
    assert 'CREATE TABLE "auth_group"' in ended.stdout


def test_commands_that_read_create_no_cluster(tmp_path):
    read_and_migrate(tmp_path, {"OPTIONS": TUNED})


@pytest.mark.postgresql
def test_commands_that_read_create_no_cluster_on_postgresql(tmp_path):
    with node_databases() as (server, prefix):
        read_and_migrate(tmp_path, server | {"ENGINE": "raftlog.backends.postgresql", "NAME": f"{prefix}_a"})


def test_a_transaction_that_has_read_the_empty_database_can_create_the_cluster(tmp_path):
    ended = run_alone(tmp_path, READ_THEN_WRITE, apps=[])
    assert ended.returncode == 0, ended.stderr
