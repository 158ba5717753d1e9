"""Migrations that were written for one database still run after some of their models have moved."""

import pytest

from tests.contrib.beside_default.two_databases import Project

pytestmark = pytest.mark.long("integration")

MIGRATION = """
from django.conf import settings
from django.db import models
from django.db.migrations import *

ID = ("id", models.AutoField(primary_key=True))
USER = settings.AUTH_USER_MODEL
LOOSE = {{"on_delete": models.DO_NOTHING, "db_constraint": False}}

def key(to, **options):
    return models.ForeignKey(to, models.CASCADE, **options)

def seed(apps, editor):
    for old in apps.get_model("shop", "Legacy").objects.all():
        apps.get_model("shop", "Address").objects.create(owner=old.owner)
    for user in apps.get_model(USER).objects.all():
        apps.get_model("shop", "Address").objects.create(owner=user)

class Migration(Migration):
    dependencies = [{}]
    operations = [{}]
"""
SCHEMA = """
def constraints(alias, table):
    with connections[alias].cursor() as cursor:
        return {target for _, target, *_ in connections[alias].introspection.get_relations(cursor, table).values()}

def columns(alias, table):
    introspection = connections[alias].introspection
    with connections[alias].cursor() as cursor:
        described = introspection.get_table_description(cursor, table)
    return {each.name: introspection.get_field_type(each.type_code, each) for each in described}
"""
MODELS = """
class Address(ReplicatedModel):
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, **LOOSE)
"""
TICKET = """
class Ticket(models.Model):
    id = models.AutoField(primary_key=True)
    address = models.ForeignKey(Address, **LOOSE)
    author = models.ForeignKey(settings.AUTH_USER_MODEL, models.CASCADE)
"""
INITIAL = """
    CreateModel("Address", [ID, ("owner", key(USER))]),
    CreateModel("Ticket", [ID, ("address", key("shop.Address")), ("author", key(USER))]),
"""
LOOSEN = """
    AlterField("Address", "owner", models.ForeignKey(USER, **LOOSE)),
    AlterField("Ticket", "address", models.ForeignKey("shop.Address", **LOOSE)),
"""


@pytest.fixture(
    params=[
        ("sqlite", "sqlite"),
        pytest.param(("postgresql", "sqlite"), marks=pytest.mark.postgresql),
        pytest.param(("postgresql", "postgresql"), marks=pytest.mark.postgresql),
    ],
    ids="-".join,
)
def project(tmp_path, request):
    default, replicated = request.param
    if default == "sqlite":
        yield Project(tmp_path)
        return
    from tests.processes.postgresql_databases import node_databases  # it needs psycopg

    with node_databases() as (server, prefix):
        second = server | {"NAME": f"{prefix}_b", "ENGINE": "raftlog.backends.postgresql"}
        yield Project(tmp_path, server | {"NAME": f"{prefix}_a"}, second if replicated == "postgresql" else None)


def write_migrations(project, *migrations):
    dependency = "swappable_dependency(USER), ('auth', '0012_alter_user_first_name_max_length')"
    for number, operations in enumerate(migrations, start=1):
        project.write(f"migrations/000{number}_step", MIGRATION.format(dependency, operations))
        dependency = ("shop", f"000{number}_step")


def test_new_databases_get_no_constraint_across_them(project):
    first = """
        CreateModel("Host", [ID, ("owner", key(USER))]),
        CreateModel("Ticket", [ID, ("address", key("shop.Host")), ("author", key(USER))]),
        AddField("Host", "watchers", models.ManyToManyField(USER, related_name="+")),
        AddField("Ticket", "others", models.ManyToManyField("shop.Host", related_name="+")),
        AddField("Ticket", "spare", key("shop.Host", null=True, related_name="+")),
        AddField("Host", "ticket", key("shop.Ticket", null=True, related_name="+")),
    """
    second = """
        AlterField("Ticket", "spare", key("shop.Host", null=True, related_name="+", db_column="second")),
        AlterField("Host", "id", models.BigAutoField(primary_key=True)),
        RenameModel("Host", "Address"),
        AlterField("Ticket", "others", models.ManyToManyField("shop.Address", related_name="+", db_table="others")),
        RenameModel("Ticket", "Issue"),
        RenameModel("Issue", "Ticket"),
    """
    third = """
        RemoveField("Address", "watchers"), RemoveField("Address", "ticket"),
        RemoveField("Ticket", "others"), RemoveField("Ticket", "spare"),
    """
    program = """
manage("migrate", "shop", "0002")
assert constraints("default", "shop_ticket") == {"auth_user"}
assert constraints("default", "others") == {"shop_ticket"}
assert constraints("replicated", "shop_address") == set()
assert constraints("replicated", "shop_address_watchers") == {"shop_address"}
assert {columns("default", table)["address_id"] for table in ("shop_ticket", "others")} == {"BigIntegerField"}
manage("migrate")
ada = User.objects.create(username="ada")
Ticket.objects.create(address=Address.objects.create(owner=ada), author=ada)
assert Ticket.objects.get().address.owner == ada
manage("migrate", "shop", "zero")
manage("migrate")
"""
    write_migrations(project, first, second, third + LOOSEN)
    project.run(MODELS + TICKET, SCHEMA + program)


def test_the_constraints_that_default_already_has_are_dropped(project):
    before = """
manage("migrate", "--database=default", "shop", "0001")
ada, bob = User.objects.create(username="ada"), User.objects.create(username="bob")
Ticket.objects.create(address=Address.objects.create(owner=ada), author=bob)
assert constraints("default", "shop_ticket") == {"auth_user", "shop_address"}
assert constraints("default", "shop_address") == {"auth_user"}
"""
    after = """
manage("migrate")
assert constraints("default", "shop_ticket") == {"auth_user"}
manage("raft", "move", "--noinput")
assert constraints("default", "shop_address_moved") == set()
User.objects.get(username="ada").delete()
assert Address.objects.count() == Ticket.objects.count() == 1
"""
    write_migrations(project, INITIAL, LOOSEN)
    project.run(MODELS.replace("ReplicatedModel", "models.Model") + TICKET, SCHEMA + before)
    project.run(MODELS + TICKET, SCHEMA + after)


@pytest.mark.parametrize("owner", ["key(USER)", "models.ForeignKey(USER, **LOOSE)"], ids=["constraint", "none"])
def test_a_data_migration_finds_a_deleted_model_that_referred_to_users(tmp_path, owner):
    project = Project(tmp_path)
    write_migrations(
        project,
        f"CreateModel('Legacy', [ID, ('owner', {owner})]), CreateModel('Address', [ID, ('owner', key(USER))])",
        "RunPython(seed, hints={'replicated': True})",
        "DeleteModel('Legacy'), AlterField('Address', 'owner', models.ForeignKey(USER, **LOOSE))",
    )
    program = """
manage("migrate", "--database=default")
ada = User.objects.create(username="ada")
manage("migrate")
assert Address.objects.get().owner == ada
"""
    project.run(MODELS, program)


@pytest.mark.parametrize("owner", ["key(USER)", "models.ForeignKey(USER, **LOOSE)"], ids=["constraint", "none"])
def test_a_new_replicated_database_copies_the_rows_of_a_deleted_local_model(tmp_path, owner):
    project = Project(tmp_path)
    legacy = "class Legacy(models.Model):\n    owner = models.ForeignKey(settings.AUTH_USER_MODEL, **LOOSE)\n"
    before = """
manage("migrate", "--database=default")
Legacy.objects.create(owner=User.objects.create(username="ada"))
"""
    after = """
manage("migrate")
assert Address.objects.count() == 2  # one for the old row, and one for the user
"""
    first = f"CreateModel('Legacy', [ID, ('owner', {owner})], options={{'db_table': 'old'}})"
    write_migrations(project, first)
    project.run(legacy + "    class Meta:\n        db_table = 'old'", before)
    write_migrations(
        project,
        first,
        "CreateModel('Address', [ID, ('owner', models.ForeignKey(USER, **LOOSE))])",
        "RunPython(seed, hints={'replicated': True})",
        "DeleteModel('Legacy')",
    )
    project.run(MODELS, after)
