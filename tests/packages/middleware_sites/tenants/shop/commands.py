import functools

from customers.models import Tenant
from django.db import connection, transaction
from shop.models import Note

import raftlog

command = functools.partial(raftlog.command, time_limit=60)


@command
def add(text: str, hook: bool = False) -> str:
    Note.objects.create(text=text)
    if hook:
        transaction.on_commit(lambda: Note.objects.create(text="hook"))
    return Tenant.objects.get(pk=connection.tenant.pk).schema_name


@command(raises=[LookupError])
def switch(fails: bool) -> None:
    connection.set_schema("north", include_public=False)
    Note.objects.count()
    if fails:
        raise LookupError("refused")


@command
def dry_run() -> str:
    schema_name = add("dry run")
    transaction.set_rollback(True)
    return schema_name


@command
def schema() -> str:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        return cursor.fetchone()[0]
