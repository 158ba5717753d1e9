"""Writes calls of the ORM for one model, as texts that note what they give.

For the differential test, `python -m tests.differential`.
"""

from typing import Final

from django.db import models

from tests.differential import fields
from tests.differential.writer import Writer


def given(writer: Writer, model: type[models.Model], *, with_relations: bool = True) -> str:
    """Keyword arguments that make a row."""
    found = [f"mark={writer.mark()}"]
    for field in model._meta.concrete_fields:
        if field.is_relation:
            if with_relations and not field.primary_key and writer.happens(0.7):
                found.append(
                    f"{field.name}={field.related_model.__name__}.objects.using(db).{in_order(field.related_model)}.last()"
                )
        elif fields.is_given(field) and field.name != "mark" and not (field.has_db_default() and writer.happens(0.8)):
            found.append(f"{field.name}={writer.value(field)}")
    return ", ".join(found)


def in_order(model: type[models.Model]) -> str:
    return f"order_by({', '.join(repr(field.name) for field in fields.in_order(model))})"


def some(writer: Writer, model: type[models.Model]) -> str:
    """A query for some of its rows."""
    rows = f"{model.__name__}.objects.using(db)"
    return f"{rows}.filter(mark__{writer.pick(('lt', 'gt'))}={writer.rng.randrange(1, 1500)})"


def create(writer: Writer, model: type[models.Model]) -> str:
    return f"note(row({model.__name__}.objects.using(db).create({given(writer, model)})))"


def create_together(writer: Writer, made: list[type[models.Model]]) -> str:
    """Several new rows in one transaction, which on SQLite wait for its end, or for another statement."""
    writes = [writer.pick((create, create, create, bulk_create, read_rows, update, delete)) for _ in range(5)]
    calls = "\n".join(write(writer, writer.pick(made)) for write in (create, *writes))
    return f"with transaction.atomic(db):\n    {calls.replace(chr(10), chr(10) + '    ')}"


def bulk_create(writer: Writer, model: type[models.Model]) -> str:
    rows = ", ".join(f"{model.__name__}({given(writer, model)})" for _ in range(writer.rng.randrange(1, 5)))
    more = writer.pick(("", "", ", ignore_conflicts=True", ", batch_size=2"))
    unique = [field.name for field in model._meta.local_concrete_fields if field.unique and fields.is_given(field)]
    if unique and writer.happens(0.5):
        more = f", update_conflicts=True, unique_fields=[{writer.pick(unique)!r}], update_fields=['mark']"
    return f"note([row(one) for one in {model.__name__}.objects.using(db).bulk_create([{rows}]{more})])"


def update(writer: Writer, model: type[models.Model]) -> str:
    field = writer.pick([field for field in model._meta.concrete_fields if fields.is_given(field)])
    value = writer.value(field)
    if isinstance(field, models.IntegerField) and writer.happens(0.7):
        value = writer.pick((f"F({field.name!r}) + 1", "F('mark') * 2", "functions.Abs('mark')"))
    return f"note({some(writer, model)}.update({field.name}={value}))"


def save(writer: Writer, model: type[models.Model]) -> str:
    change = writer.pick(("one.mark += 1", "one.mark = F('mark') + 1", "one.pk = None", "one.refresh_from_db()"))
    return (
        f"one = {some(writer, model)}.{in_order(model)}.first()\n"
        f"if one is not None:\n    {change}\n    one.save()\n    one.refresh_from_db()\n    note(row(one))"
    )


def get_or_create(writer: Writer, model: type[models.Model]) -> str:
    call = writer.pick(("get_or_create", "update_or_create"))
    arguments = given(writer, model).partition(", ")[2]
    return (
        f"one, made = {model.__name__}.objects.using(db).{call}(mark={writer.rng.randrange(1, 1500)}, "
        f"defaults=dict({arguments}))\nnote([row(one), made])"
    )


def delete(writer: Writer, model: type[models.Model]) -> str:
    return f"note({some(writer, model)}.filter(mark__gt={writer.rng.randrange(1, 1500)}).delete())"


def read_rows(writer: Writer, model: type[models.Model]) -> str:
    query = some(writer, model) + writer.pick(("", ".exclude(mark=3)", ".select_related()", ".distinct()"))
    return f"note([row(one) for one in {query}.{in_order(model)}])"


def count(writer: Writer, model: type[models.Model]) -> str:
    total = "models.Sum('mark'), models.Max('mark'), models.Count('*')"
    return writer.pick((
        f"note({some(writer, model)}.aggregate(one=models.Sum('mark'), other=models.Count('*')))",
        f"note([{some(writer, model)}.count(), {some(writer, model)}.exists()])",
        f"note(list({some(writer, model)}.values('mark').annotate({total}).order_by('mark')))",
        f"note({some(writer, model)}.explain() is not None)",
    ))  # fmt: skip


def bulk_update(writer: Writer, model: type[models.Model]) -> str:
    name = model.__name__
    return (
        f"rows = list({some(writer, model)}.{in_order(model)}[:3])\nfor one in rows:\n    one.mark += 5\n"
        f"note({name}.objects.using(db).bulk_update(rows, ['mark']))"
    )


def lock(writer: Writer, model: type[models.Model]) -> str:
    """Lock rows in a transaction, because PostgreSQL locks none outside of one."""
    more = writer.pick(("", "", "skip_locked=True", "nowait=True"))
    return (
        f"with transaction.atomic(db):\n"
        f"    for one in {some(writer, model)}.select_for_update({more}).{in_order(model)}[:2]:\n"
        f"        one.mark += 1\n        one.save(update_fields=['mark'])\n        note(row(one))"
    )


def relate(writer: Writer, model: type[models.Model]) -> str:
    """Rows of a many-to-many relation."""
    names = [field.name for field in model._meta.many_to_many]
    if not names:
        return create(writer, model)
    target = model._meta.get_field(writer.pick(names)).related_model
    name, call = writer.pick(names), writer.pick(("set", "set", "add", "remove"))
    rows = f"{target.__name__}.objects.using(db).{in_order(target)}[:{writer.rng.randrange(1, 4)}]"
    return (
        f"one = {model.__name__}.objects.using(db).{in_order(model)}.first()\nif one is not None:\n"
        f"    one.{name}.{call}({rows if call == 'set' else '*' + rows})\n    note(one.{name}.count())"
    )


CALLS: Final = {
    create: 5,
    bulk_create: 4,
    update: 4,
    save: 4,
    get_or_create: 3,
    delete: 2,
    read_rows: 2,
    count: 1,
    bulk_update: 1,
    lock: 2,
    relate: 3,
}
