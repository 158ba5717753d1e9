"""A developer who deletes the database is told why it comes back, and the advice works."""

import shutil

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.long("scenarios")

MIGRATE = """
import django
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
call_command("migrate", verbosity=0)
print("new" if Group.objects.get_or_create(name="staff")[1] else "old")
"""


def test_only_a_rebuilt_database_causes_the_warning(tmp_path):
    def migrate():
        done = run_alone(tmp_path, MIGRATE, apps=[])
        return done.stdout.strip(), done.stderr.count(f"from the log in {tmp_path / 'raft'}. To start afresh")

    def delete_database():
        for path in tmp_path.glob("db.sqlite3*"):
            path.unlink()

    assert [migrate(), migrate()] == [("new", 0), ("old", 0)]
    delete_database()
    assert migrate() == ("old", 1)
    delete_database()
    shutil.rmtree(tmp_path / "raft")
    assert migrate() == ("new", 0)
