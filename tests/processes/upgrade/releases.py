"""The code of a shop as it first was, and after each of five releases. install() writes one of them for a host."""

import os
from pathlib import Path
from typing import NamedTuple

from tests.startup import STARTUP

MODELS = """
from django.db import models


class Item(models.Model):
    name = models.CharField(max_length=60, unique=True)
    stock = models.IntegerField(default=0)


class Order(models.Model):
    reference = models.CharField(max_length=60)
    item = models.ForeignKey(Item, models.PROTECT)
    created = models.DateTimeField(auto_now_add=True)
    quantity = models.IntegerField()
"""

COMMANDS = """
import dataclasses
import uuid

from django.db.models import F

from raftlog import command
from upgraded_shop.models import Item, Order


@command
def buy(reference: str, quantity: int) -> int:
    item, _ = Item.objects.get_or_create(name="nail")
    Item.objects.filter(pk=item.pk).update(stock=F("stock") - quantity)
    return Order.objects.create(reference=reference, item=item, quantity=quantity).pk


def view(reference):
    buy.propose(reference, 1)
"""

MIGRATION = """
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [{operations}]
"""

FIRST_OPERATIONS = """
    migrations.CreateModel("Item", [
        ("id", models.BigAutoField(primary_key=True)),
        ("name", models.CharField(max_length=60, unique=True)),
        ("stock", models.IntegerField(default=0)),
    ]),
    migrations.CreateModel("Order", [
        ("id", models.BigAutoField(primary_key=True)),
        ("reference", models.CharField(max_length=60)),
        ("item", models.ForeignKey("upgraded_shop.Item", models.PROTECT)),
        ("created", models.DateTimeField(auto_now_add=True)),
        ("quantity", models.IntegerField()),
    ]),
"""


class Release(NamedTuple):
    """A migration, and replacements in the models and commands of the release before."""

    operations: str
    edits: dict[str, str] = {}
    # Whether the old code cannot use the new schema, which would also be so without raftlog.
    breaks_old_code: bool = False


QUANTITY = "    quantity = models.IntegerField()\n"
NOTE = "    note = models.CharField(max_length=60, null=True)\n"
TOKEN = "    token = models.UUIDField(null=True)\n"

RELEASES = [
    Release(FIRST_OPERATIONS),
    # A new column, and a new argument that the new callers pass at once.
    Release(
        'migrations.AddField("Order", "note", models.CharField(max_length=60, null=True))',
        {
            QUANTITY: QUANTITY + NOTE,
            "quantity: int)": 'quantity: int, note: str = "")',
            "item=item,": "item=item, note=note,",
            "propose(reference, 1)": 'propose(reference, 1, note="gift")',
        },
    ),
    # A column with random values, and another type of result.
    Release(
        'migrations.AddField("Order", "token", models.UUIDField(null=True))',
        {
            NOTE: NOTE + TOKEN,
            "@command\n": "@dataclasses.dataclass\nclass Receipt:\n    order: int\n\n\n@command\n",
            "-> int:": "-> Receipt | int:",
            "item=item,": "item=item, token=uuid.uuid4(),",
        },
    ),
    # A renamed column.
    Release(
        'migrations.RenameField("Order", "quantity", "amount")',
        {
            QUANTITY: QUANTITY.replace("quantity", "amount"),
            "return Order.objects": "return Receipt(Order.objects",
            "quantity=quantity).pk": "amount=quantity).pk)",
        },
        breaks_old_code=True,
    ),
    # The code stops using a column, and the function gets another name.
    Release(
        'migrations.AddIndex("Order", models.Index(fields=["reference"], name="by_reference"))',
        {
            NOTE: "",
            " note=note,": "",
            ', note="gift"': "",
            "@command\ndef buy(": '@command(name="upgraded_shop.buy")\ndef order(',
            "buy.propose": "order.propose",
        },
    ),
    # That column and its argument are dropped. The command gets its new name, and the old one calls it.
    Release(
        'migrations.RemoveField("Order", "note")',
        {
            ', note: str = ""': "",
            '@command(name="upgraded_shop.buy")': "@command",
            "def view(": "@command\ndef buy(reference: str, quantity: int) -> Receipt | int:\n"
            "    return order(reference, quantity)\n\n\ndef view(",
        },
    ),
]


def install(host, number, *, has_commands=True):
    """Give the host's next processes the code of this release."""
    app = host.directory.parent / f"release-{number}-{has_commands}" / "upgraded_shop"
    host.environment["PYTHONPATH"] = os.pathsep.join([str(app.parent), str(Path.cwd()), str(STARTUP)])
    if app.exists():
        return
    files = {"__init__.py": "", "migrations/__init__.py": "", "models.py": MODELS, "commands.py": COMMANDS}
    for position, release in enumerate(RELEASES[: number + 1]):
        for old, new in release.edits.items():
            (name,) = (name for name in ("models.py", "commands.py") if old in files[name])
            files[name] = files[name].replace(old, new)
        dependencies = [("upgraded_shop", f"release_{position - 1}")] if position else []
        migration = MIGRATION.format(dependencies=dependencies, operations=release.operations)
        files[f"migrations/release_{position}.py"] = migration
    if not has_commands:
        del files["commands.py"]
    (app / "migrations").mkdir(parents=True)
    for name, text in files.items():
        (app / name).write_text(text)
