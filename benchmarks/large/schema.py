"""The tables of the benchmark, and the migrations that it measures."""

from pathlib import Path
from typing import Any, Final

from django.db import migrations, models

APP: Final = "large"
MIGRATIONS_OF_APP: Final = 10


def _model(name: str, /, **fields: Any) -> migrations.CreateModel:
    return migrations.CreateModel(name, [("id", models.BigAutoField(primary_key=True)), *fields.items()])


# An order takes about 200 bytes.
FIRST: Final = [
    _model("Customer", name=models.CharField(max_length=50)),
    _model("Note", text=models.CharField(max_length=50)),
    _model(
        "Order",
        customer=models.ForeignKey(f"{APP}.Customer", models.CASCADE),
        reference=models.CharField(max_length=20),
        status=models.CharField(max_length=10),
        amount=models.IntegerField(),
        placed_at=models.DateTimeField(),
        text=models.TextField(),
    ),
    migrations.AddIndex("order", models.Index(fields=["placed_at"], name="by_time")),
]
SCHEMA_CHANGES: Final = {
    "add_field": migrations.AddField("order", "gift", models.IntegerField(null=True)),
    "drop_index": migrations.RemoveIndex("order", "by_time"),
    "add_index": migrations.AddIndex("order", models.Index(fields=["amount"], name="by_amount")),
    "rewrite": migrations.AlterField("order", "amount", models.BigIntegerField()),
}


def migration_of_app(app: str, model_count: int, number: int) -> type[migrations.Migration]:
    """Return one of the migrations that together create the models of an app."""
    count = model_count // MIGRATIONS_OF_APP
    names = [f"Model{each}" for each in range(number * count, (number + 1) * count)]

    def create(name: str) -> migrations.CreateModel:
        numbers = {f"number{each}": models.IntegerField() for each in range(5)}
        parent = models.ForeignKey(f"{app}.{names[0]}", models.CASCADE)
        return _model(name, slug=models.SlugField(unique=True), text=models.TextField(), parent=parent, **numbers)

    class Migration(migrations.Migration):
        dependencies = [(app, f"step{number - 1}")] if number else []
        operations = [*map(create, names), migrations.AddField(names[0], "added", models.IntegerField(default=0))]

    return Migration


def write_app(directory: Path, model_count: int) -> str:
    """Write an app that has only migrations, and return its name."""
    app = f"models{model_count}"
    package = directory / app / "migrations"
    package.mkdir(parents=True)
    for each in (package, package.parent):
        (each / "__init__.py").touch()
    for number in range(MIGRATIONS_OF_APP):
        call = f"migration_of_app({app!r}, {model_count}, {number})"
        (package / f"step{number}.py").write_text(f"from {__name__} import migration_of_app\nMigration = {call}\n")
    return app
