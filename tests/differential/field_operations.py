"""Each function writes one migration operation as text: for a field, an index or a constraint of one model.

For the differential test, `python -m tests.differential`.
"""

from typing import Final

from django.db.migrations.state import ModelState, ProjectState

from tests.differential import fields
from tests.differential.model_operations import relation
from tests.differential.steps import APP, NAMES
from tests.differential.writer import Writer

# The beginning of a field's name -> the types that it may get. Each of them can hold the field's old values.
BECOMES: Final = {
    "whole": ("models.BigIntegerField({})", "models.FloatField({})", "models.TextField({})"),
    "small": ("models.IntegerField({})", "models.BigIntegerField({})"),
    "big": ("models.BigIntegerField({})",),
    "word": ("models.TextField({})", "models.CharField(max_length=200, {})"),
    "slug": ("models.CharField(max_length=80, {})",),
    "price": ("models.DecimalField(max_digits=12, decimal_places=3, {})", "models.FloatField({})"),
    "day": ("models.DateTimeField({})",),
    "code": ("models.UUIDField({})",),
    "flag": ("models.BooleanField({})",),
}


def _own(model: ModelState, *prefixes: str) -> list[str]:
    return [name for name in model.fields if name not in ("id", "mark", "_order") and name.startswith(prefixes or "")]


def add_field(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if writer.happens(0.4):
        prefix, text = writer.pick(fields.filled(writer.engine))
    else:
        prefix, text = writer.pick(fields.plain(writer.engine))
        default = "default=dict" if prefix == "data" else f"default={writer.value(eval(text.format(''), NAMES))}"
        text = text.format(writer.pick(("null=True", default)))
    return f"migrations.AddField({model.name!r}, {writer.new(prefix)!r}, {text})"


def add_relation(writer: Writer, state: ProjectState, model: ModelState) -> str:
    target = writer.pick([other.name for other in state.models.values() if other.app_label == APP])
    if writer.happens(0.4):
        text = f"models.ManyToManyField('{APP}.{target}', related_name='+')"
        return f"migrations.AddField({model.name!r}, {writer.new('many')!r}, {text})"
    return f"migrations.AddField({model.name!r}, {writer.new('to')!r}, {relation(writer, target)})"


def add_generated(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if "mark" not in model.fields:
        return ""
    text = "models.GeneratedField(expression=F('mark') * 2 + 1, output_field=models.IntegerField(), db_persist=True)"
    return f"migrations.AddField({model.name!r}, {writer.new('twice')!r}, {text})"


def alter_field(writer: Writer, state: ProjectState, model: ModelState) -> str:
    names = _own(model, *BECOMES)
    if not names:
        return ""
    name = writer.pick(names)
    text = writer.pick(BECOMES[name.rstrip("0123456789")])
    value = writer.value(eval(text.format(""), NAMES))
    more = writer.pick((
        "null=True", "null=True, db_index=True", f"default={value}", f"db_default={value}", "null=True, unique=True",
        f"null=True, db_column={writer.new('column')!r}", "null=True, db_comment='it is; 100%'",
    ))  # fmt: skip
    return f"migrations.AlterField({model.name!r}, {name!r}, {text.format(more)})"


def alter_key(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if type(model.fields.get("id")).__name__ != "AutoField":
        return ""
    return f"migrations.AlterField({model.name!r}, 'id', models.BigAutoField(primary_key=True))"


def rename_field(writer: Writer, state: ProjectState, model: ModelState) -> str:
    names = _own(model)
    if not names:
        return ""
    name = writer.pick(names)
    return f"migrations.RenameField({model.name!r}, {name!r}, {writer.new(name.rstrip('0123456789'))!r})"


def remove_field(writer: Writer, state: ProjectState, model: ModelState) -> str:
    names = [name for name in _own(model) if not model.fields[name].primary_key]
    if len(names) < 3 or model.options.get("order_with_respect_to"):
        return ""
    return f"migrations.RemoveField({model.name!r}, {writer.pick(names)!r})"


def add_index(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if "mark" not in model.fields:
        return ""
    name = f"name={writer.new('index')!r}"
    names = ["mark", *_own(model, "whole", "word", "day")]
    index = writer.pick((
        f"models.Index(fields=[{writer.pick(names)!r}], {name})",
        f"models.Index(fields=['-mark'], condition=Q(mark__gt=5), {name})",
        f"models.Index(functions.Abs('mark'), {name})",
    ))  # fmt: skip
    if writer.is_postgresql and writer.happens(0.2):
        return f"postgres_operations.AddIndexConcurrently({model.name!r}, {index})"
    return f"migrations.AddIndex({model.name!r}, {index})"


def change_index(writer: Writer, state: ProjectState, model: ModelState) -> str:
    indexes = model.options.get("indexes") or []
    if not indexes:
        return ""
    name = writer.pick(indexes).name
    if writer.happens(0.5):
        return f"migrations.RemoveIndex({model.name!r}, {name!r})"
    return f"migrations.RenameIndex({model.name!r}, new_name={writer.new('index')!r}, old_name={name!r})"


def add_constraint(writer: Writer, state: ProjectState, model: ModelState) -> str:
    if "mark" not in model.fields:
        return ""
    name = f"name={writer.new('rule')!r}"
    choices = [
        f"models.CheckConstraint(condition=Q(mark__gte=0) | Q(mark__lt=-5), {name})",
        f"models.UniqueConstraint(fields=['mark'], condition=Q(mark__gt=100000), {name})",
        f"models.UniqueConstraint(F('mark') * 3, {name})",
    ]
    if writer.is_postgresql:
        choices.append(f"models.UniqueConstraint(fields=['mark'], deferrable=models.Deferrable.DEFERRED, {name})")
        span = "models.Func('mark', 'mark', Value('[]'), function='int4range')"
        choices.append(f"postgres_constraints.ExclusionConstraint(expressions=[({span}, '&&')], {name})")
    return f"migrations.AddConstraint({model.name!r}, {writer.pick(choices)})"


def remove_constraint(writer: Writer, state: ProjectState, model: ModelState) -> str:
    constraints = model.options.get("constraints") or []
    return f"migrations.RemoveConstraint({model.name!r}, {writer.pick(constraints).name!r})" if constraints else ""
