"""The project's earlier release cannot bring a moved table back (rule: moving models)."""

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS

pytestmark = [pytest.mark.processes, pytest.mark.long("integration")]

MODELS = """
class Key(models.Model):
    name = models.CharField(max_length=40, db_index=True)
    others = models.ManyToManyField("self")

def seed(sender, using, **kwargs):
    if sender.label == "shop" and using == router.db_for_write(Key):
        Key.objects.get_or_create(name="seed")
        tables = {alias: connections[alias].introspection.table_names() for alias in connections}
        print("during migrate:", *(alias for alias in tables if "shop_key" in tables[alias]))

from django.db import connections, router
models.signals.post_migrate.connect(seed)
"""
STEPS = "call_command('migrate'); call_command('raft', 'move', '--noinput')\n"
HOLDERS = "[alias for alias in connections if 'shop_key' in connections[alias].introspection.table_names()]"
NAMES = "sorted(Key.objects.values_list('name', flat=True))"
OTHER_TABLE = "migrations.CreateModel('Later', [('id', models.BigAutoField(primary_key=True))])"


@pytest.fixture
def project(request, tmp_path):
    """The model has moved to the replicated database."""
    vendor = getattr(request, "param", "sqlite")
    with stock_project(tmp_path, vendor, vendor) as project:
        project.define(MODELS)
        project.run("call_command('makemigrations'); call_command('migrate'); Key.objects.create(name='kept')")
        project.add_raftlog("shop")
        assert "The nodes need it too" in project.run(STEPS)
        yield project


@pytest.mark.parametrize("project", VENDORS, indirect=True)
def test_migrate_with_the_earlier_router_creates_no_table_in_either_direction(project):
    for earlier, holder in [((), "replicated"), (("shop",), "default")]:
        project.replicate(*earlier)
        said = project.manage("migrate")
        assert "If this is the release from before that move" in said
        assert {line for line in said.splitlines() if line.startswith("during")} == {f"during migrate: {holder}"}
        assert project.evaluate(HOLDERS) == [holder]
        assert "the new release, which the nodes need too" in project.run("Key.objects.count()", code=1)
        assert project.evaluate(NAMES, after=STEPS) == ["kept", "seed"]


def test_nor_does_a_migration_of_that_release_or_a_move_that_is_not_confirmed(project):
    project.replicate()
    project.append("shop/models.py", "class Later(models.Model): pass")
    project.add_migration("0002_later", "0001_initial", OTHER_TABLE)
    project.manage("migrate")
    assert project.evaluate(HOLDERS) == ["replicated"]
    assert "Cancelled" in project.manage("raft", "move", code=1, answer="no\n")
    assert project.evaluate(HOLDERS) == ["replicated"]
    project.replicate("shop")
    assert project.evaluate(NAMES) == ["kept", "seed"]


def test_nor_does_a_move_that_is_refused(project):
    project.run("connections['replicated'].cursor().execute('CREATE VIEW names AS SELECT name FROM shop_key')")
    project.replicate()
    assert "No rows were moved" in project.manage("raft", "move", "--noinput", code=1)
    assert project.evaluate(HOLDERS) == ["replicated"]


def test_a_migration_that_needs_the_table_says_how_to_get_it(project):
    project.replicate()
    project.add_migration(
        "0002_count", "0001_initial", "migrations.RunSQL('SELECT * FROM shop_key', hints={'replicated': False})"
    )
    project.run("from django.db import connections; connections['replicated'].cursor().execute('DELETE FROM shop_key')")
    assert "run `manage.py raft move`, which creates the table" in project.manage("migrate", code=1)
    assert "Run `manage.py migrate` first" in project.manage("raft", "move", "--noinput", code=1)
    assert project.evaluate(HOLDERS, after=STEPS) == ["default"]
