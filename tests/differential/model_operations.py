"""Operations of Django on models: each writes one, as a text, for a state and one of its models.

For the differential test, `python -m tests.differential`.
"""

from django.db.migrations.state import ModelState, ProjectState

from tests.differential import fields
from tests.differential.steps import APP
from tests.differential.writer import Writer, table_of

KEYS = (
    "models.BigAutoField(primary_key=True)",
    "models.BigAutoField(primary_key=True)",
    "models.BigAutoField(primary_key=True)",
    "models.AutoField(primary_key=True)",
)


def create_model(writer: Writer, state: ProjectState) -> str:
    made = [model for model in state.models.values() if model.app_label == APP]
    if made and writer.happens(0.1):
        field = f"({writer.new('whole')!r}, models.IntegerField(default=1))"
        return f"migrations.CreateModel({writer.new('Model')!r}, [{field}], bases=('{APP}.{writer.pick(made).name}',))"
    listed = [f"('id', {writer.pick(KEYS)})", "('mark', models.IntegerField(default=0))"]
    if writer.happens(0.1):
        listed[0] = f"({writer.new('any')!r}, models.UUIDField(primary_key=True, default=uuid.uuid4))"
    for _ in range(writer.rng.randrange(1, 4)):
        prefix, text = writer.pick(fields.plain(writer.engine))
        more = writer.pick(("", "null=True", "null=True, unique=True", "null=True, db_index=True"))
        listed.append(f"({writer.new(prefix)!r}, {text.format(more if prefix != 'data' else '')})")
    if writer.happens(0.4):
        prefix, text = writer.pick(fields.filled(writer.engine))
        listed.append(f"({writer.new(prefix)!r}, {text})")
    if made and writer.happens(0.6):
        listed.append(f"({writer.new('to')!r}, {relation(writer, writer.pick(made).name)})")
    return f"migrations.CreateModel({writer.new('Model')!r}, [{', '.join(listed)}])"


def relation(writer: Writer, target: str) -> str:
    kind = writer.pick(("ForeignKey", "ForeignKey", "ForeignKey", "OneToOneField"))
    action = writer.pick(("CASCADE", "SET_NULL", "PROTECT"))
    return f"models.{kind}('{APP}.{target}', models.{action}, null=True, related_name='+')"


def delete_model(writer: Writer, state: ProjectState, model: ModelState) -> str:
    """Delete the model if no other one refers to it."""
    names = {f"{APP}.{model.name}".lower()}
    for other in state.models.values():
        related = {str(field.remote_field.model).lower() for field in other.fields.values() if field.is_relation}
        if other is not model and (names & related or names & {str(base).lower() for base in other.bases}):
            return ""
    return f"migrations.DeleteModel({model.name!r})"


def rename_model(writer: Writer, state: ProjectState, model: ModelState) -> str:
    return f"migrations.RenameModel({model.name!r}, {writer.new('Model')!r})"


def alter_table(writer: Writer, state: ProjectState, model: ModelState) -> str:
    table = writer.pick((writer.new("table"), writer.new("Odd Table"), None))
    return f"migrations.AlterModelTable({model.name!r}, {table!r})"


def comment_table(writer: Writer, state: ProjectState, model: ModelState) -> str:
    return f"migrations.AlterModelTableComment({model.name!r}, {writer.pick(fields.WORDS)!r})"


def unique_together(writer: Writer, state: ProjectState, model: ModelState) -> str:
    names = [name for name in model.fields if name.startswith(("whole", "word", "small"))]
    if not names or "mark" not in model.fields:
        return ""
    together = writer.pick((set(), {("mark", writer.pick(names))}))
    return f"migrations.AlterUniqueTogether({model.name!r}, {together!r})"


def order_with_respect_to(writer: Writer, state: ProjectState, model: ModelState) -> str:
    names = [name for name, field in model.fields.items() if field.many_to_one]
    if not names or model.options.get("order_with_respect_to"):
        return ""
    return f"migrations.AlterOrderWithRespectTo({model.name!r}, {writer.pick(names)!r})"


def alter_options(writer: Writer, state: ProjectState, model: ModelState) -> str:
    return f"migrations.AlterModelOptions({model.name!r}, {{'verbose_name': {writer.pick(fields.WORDS)!r}}})"


def alter_managers(writer: Writer, state: ProjectState, model: ModelState) -> str:
    return f"migrations.AlterModelManagers({model.name!r}, [('objects', models.Manager())])"


def separate(writer: Writer, state: ProjectState, model: ModelState) -> str:
    """SQL makes the table, and SeparateDatabaseAndState tells Django of it."""
    name, key = writer.new("Model"), "bigserial" if writer.is_postgresql else "integer"
    table = f"CREATE TABLE {name.lower()} (id {key} PRIMARY KEY, mark integer NOT NULL DEFAULT 0)"
    if writer.is_postgresql and writer.happens(0.3):  # SQLite lets no foreign key refer to a table without a key
        key = "row_number() OVER (ORDER BY mark)"
        table = f"CREATE TABLE {name.lower()} AS SELECT {key} AS id, mark FROM {table_of(model)}"
    known = (
        f"migrations.CreateModel({name!r}, [('id', models.BigAutoField(primary_key=True)), "
        f"('mark', models.IntegerField(default=0))], options={{'db_table': {name.lower()!r}}})"
    )
    made = f"migrations.RunSQL({writer.commented([table])!r}, 'DROP TABLE {name.lower()}')"
    return f"migrations.SeparateDatabaseAndState([{made}], [{known}])"
