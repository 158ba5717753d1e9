"""The names for the expressions that the tests evaluate. Importing this module creates the tenants."""

from asgiref.sync import async_to_sync
from customers.models import Tenant
from django.db import connection, transaction
from django_tenants.utils import schema_context
from shop.commands import add, dry_run, schema, switch
from shop.models import Note

from raftlog.contrib.locks import lock

__all__ = ["add", "async_to_sync", "dry_run", "locked", "notes", "schedule_for_both", "schema", "switch", "within"]

for name in ("north", "south"):
    Tenant(schema_name=name).save(verbosity=0)
with schema_context("south"), connection.cursor() as cursor:
    cursor.execute(
        "CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM shop_note; RETURN NULL; END'"
    )
    cursor.execute(
        "CREATE CONSTRAINT TRIGGER look AFTER INSERT ON shop_note INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION look()"
    )


def within(schema_name, function, *arguments):
    with schema_context(schema_name):
        return function(*arguments)


def notes():
    return sorted(Note.objects.values_list("text", flat=True))


def schedule_for_both():
    with transaction.atomic():
        for name in ("north", "south"):
            within(name, add.using(schedule_key="k").schedule, f"later {name}")


def locked():
    with lock("report"):
        return schema.propose()
