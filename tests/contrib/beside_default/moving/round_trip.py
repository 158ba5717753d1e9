"""Runs in a generated project: moves its models there and back, and compares them with stock databases each time.

The aliases `stock_new` and `stock_old` have the engines of the replicated database and of `default`.
"""

import contextlib
import io

from django.apps import apps
from django.core.management import CommandError, call_command
from django.db import DatabaseError, connections, models, router, transaction


def run(fill, flaw, *, is_running_cluster):
    manage("makemigrations", "shop")
    for alias in ("default", "stock_new", "stock_old", *["replicated"] * is_running_cluster):
        manage("migrate", f"--database={alias}")
    fill()
    before = rows_in("default")
    if refusals := move({"shop"}, "default", "replicated", "stock_new", is_refused=bool(flaw)):
        assert all(flaw in text for text in refusals), refusals
        assert repr(rows_in("default")) == repr(before)
    else:
        move(set(), "replicated", "default", "stock_old")
        assert rows_in("default") == before


def manage(*arguments):
    call_command(*arguments, stdout=io.StringIO())


def move(labels, source, target, stock, *, is_refused=False):
    """Return the errors of the dry run and of the move, if they are refused."""
    if not is_refused:
        write(rows_in(source), stock)
    router.routers[0].app_labels = labels
    errors = []
    for arguments in (["raft", "move", "--dry-run"], ["migrate"], ["raft", "move", "--noinput"]):
        try:
            manage(*arguments)
        except CommandError as error:
            errors.append(str(error))
    assert len(errors) == 2 * is_refused, errors
    if not is_refused:
        for model in all_models():
            found, expected = observe(model, target), observe(model, stock)
            differing = {name: (found.get(name), value) for name, value in expected.items() if found.get(name) != value}
            assert not differing, differing
        assert tags(target).create().pk > 3  # that key belonged to a deleted row
        tags(target).latest("pk").delete()
    return errors


def tags(alias):
    return apps.get_model("shop.Tag").objects.using(alias)


def all_models():
    return list(apps.get_app_config("shop").get_models(include_auto_created=True))


def stored_fields(model):
    return [field for field in model._meta.local_concrete_fields if not field.generated]


def rows_of(model, alias):
    """As the ORM reads them, with JSON's null told apart from SQL's."""
    fields = stored_fields(model)
    nulls = {f"{field.attname}_is_null": models.Q(**{f"{field.attname}__isnull": True}) for field in fields}
    found = model.objects.using(alias).values(*(field.attname for field in fields), **nulls)
    rows = [{field.attname: _value(row, field) for field in fields} for row in found]
    return sorted(rows, key=lambda row: [str(row[field.attname]) for field in model._meta.pk_fields])


def _value(row, field):
    is_json_null = row[field.attname] is None and not row[f"{field.attname}_is_null"]
    return models.JSONNull() if is_json_null else row[field.attname]


def rows_in(alias):
    return {model: rows_of(model, alias) for model in all_models()}


def write(rows_by_model, alias):
    with transaction.atomic(using=alias):
        for model, rows in rows_by_model.items():
            for row in rows:
                model(**row).save_base(using=alias, raw=True, force_insert=True)


def observe(model, alias):
    """Return the table's definition, its rows, and the outcomes of queries and writes, each under a description."""
    rows, objects = rows_of(model, alias), model.objects.using(alias)
    seen = {"definition": definition(model, alias), "rows": rows}
    for field in stored_fields(model):
        name = field.attname
        seen[f"ordered by {name}"] = outcome(alias, lambda name=name: keys(objects.order_by(name, "pk"), order=list))
        for number, row in enumerate(rows):
            for lookup, value in lookups(field, row[name]):
                found = outcome(alias, lambda filter={f"{name}__{lookup}": value}: keys(objects.filter(**filter)))
                seen[f"{model.__name__}.{name}__{lookup} of row {number}"] = found
    for description, change in changes(model, rows):
        seen[description] = outcome(alias, lambda change=change: change(objects))
    return seen


def keys(objects, order=lambda found: sorted(found, key=str)):
    return order(objects.values_list("pk", flat=True))


def lookups(field, value):
    if value is None:
        yield "isnull", True
    elif isinstance(field, models.JSONField):
        yield "exact", value
        for key, item in value.items() if isinstance(value, dict) else ():
            yield from (("has_key", key), (key, item))
    else:
        yield from (("exact", value), ("gt", value))


def changes(model, rows):
    """Yield writes of which the table's constraints reject some."""
    yield "delete all", lambda objects: objects.all().delete()[0]
    if len(rows) < 2 or model._meta.auto_created:
        return
    first = {field.attname: rows[0][field.attname] for field in model._meta.pk_fields}
    for field in stored_fields(model):
        values = [rows[1][field.attname], None]
        values += [-1, 1000] if isinstance(field, models.IntegerField) else []
        values += ["W2"] if field.name == "word" else []
        for number, value in enumerate(values):
            update = {field.attname: value}
            yield f"set {field.name} to value {number}", lambda objects, to=update: objects.filter(**first).update(**to)


def outcome(alias, function):
    """Return the result or the kind of error, and change nothing."""
    result = None
    with contextlib.suppress(_RollBack):
        try:
            with transaction.atomic(using=alias):
                result = function()
                connections[alias].check_constraints()
                raise _RollBack
        except DatabaseError as error:
            return type(error).__name__
    return result


class _RollBack(Exception):
    pass


def definition(model, alias):
    connection = connections[alias]
    with connection.cursor() as cursor:
        columns = connection.introspection.get_table_description(cursor, model._meta.db_table)
        constraints = connection.introspection.get_constraints(cursor, model._meta.db_table)
        sequences = connection.introspection.get_sequences(cursor, model._meta.db_table)
    parts = [
        (each["columns"], each["unique"], each["index"], each["check"], each["foreign_key"])
        for each in constraints.values()
    ]
    names = [name for name in constraints if name.startswith(("constraint_", "index_"))]
    return sorted(repr(column) for column in columns), sorted(map(repr, parts)), sorted(names), sequences
