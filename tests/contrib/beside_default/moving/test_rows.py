"""`raft move` gives the new tables exactly the old rows, from either engine to either engine."""

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS

pytestmark = pytest.mark.processes

MODELS = """
import uuid
from django.db.models import signals

class Reversed(models.TextField):
    def from_db_value(self, value, *args):
        return value[::-1]

    def get_prep_value(self, value):
        return value[::-1]

class Visible(models.Manager):
    use_in_migrations = True

    def get_queryset(self):
        return super().get_queryset().filter(flag=True)

class Tag(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)

class Item(models.Model):
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    tags = models.ManyToManyField(Tag)
    changed = models.DateTimeField(auto_now=True)
    flag = models.BooleanField(default=False)
    data = models.JSONField(null=True)
    blob = models.BinaryField(default=b"\\0\\xff")
    text = Reversed(default="100% 'ß' %s")
    ratio = models.FloatField(default=0.1 + 0.2)
    twice = models.GeneratedField(expression=models.F("ratio") * 2, output_field=models.FloatField(), db_persist=True)
    day = models.DateField(null=True)
    time = models.TimeField(null=True)
    duration = models.DurationField(null=True)
    address = models.GenericIPAddressField(null=True)
    objects = models.Manager()
    visible = Visible()

    class Meta:
        base_manager_name = "visible"
        ordering = ["parent__flag"]

class Book(Item):
    pages = models.IntegerField(default=7)

def record(sender, **kwargs):
    if sender.__module__ == __name__:
        open("signals", "a").close()

for signal in (signals.pre_save, signals.post_save, signals.post_init, signals.post_delete, signals.m2m_changed):
    signal.connect(record)
"""
FILL = """
call_command("makemigrations", "shop")
call_command("migrate")
from datetime import date, time, timedelta
first = Item.objects.create(data={"b": [1e20, 1.10, None], "a": "é"}, day=date(2020, 2, 29), time=time(1, 2, 3, 4))
book = Book.objects.create(flag=True, data=models.Value(None, models.JSONField()), duration=timedelta(-1, 5))
book.tags.add(Tag.objects.create())
Item.objects.bulk_create(Item(address="2001:db8::1", flag=True) for _ in range(1200))
Item.objects.filter(pk=first.pk).update(parent=1100)  # a later batch has the parent
Item.objects.filter(pk__gt=1150).delete()
"""
ROWS = """[
    [row | {"blob": bytes(row["blob"]), "data": row["data"] == DATA} for row in Item.objects.order_by("pk").values()],
    list(Book.objects.values_list("pk", "pages", "tags")),
    Item.objects.filter(data__isnull=False).count(),
]"""
DATA = 'DATA = {"b": [1e20, 1.1, None], "a": "é"}'
PAIRS = [
    ("sqlite", "sqlite"),
    pytest.param("postgresql", "sqlite", marks=pytest.mark.postgresql),
    pytest.param("sqlite", "postgresql", marks=pytest.mark.long("integration")),
    pytest.param("postgresql", "postgresql", marks=pytest.mark.long("integration")),
]


@pytest.mark.parametrize(("old", "new"), PAIRS)
def test_values_and_sequences_are_kept_and_no_signal_is_sent(tmp_path, old, new):
    with stock_project(tmp_path, old, new) as project:
        project.define(MODELS)
        before = project.evaluate(ROWS, after=DATA + FILL)
        (tmp_path / "signals").unlink()
        project.add_raftlog("shop")

        project.run("call_command('migrate'); call_command('raft', 'move', '--noinput')")

        assert not (tmp_path / "signals").exists()
        assert project.evaluate(f"[{ROWS}, Item.objects.create().pk]", after=DATA) == [before, 1203]


@pytest.mark.long("integration")
@pytest.mark.parametrize(
    ("old", "new", "values", "message"),
    [
        ("postgresql", "sqlite", "ratio=float('nan')", "shop.Item with the primary key 1: ratio is NaN"),
        (
            "sqlite",
            "postgresql",
            "name='too long'",
            "shop.Item with the primary key 1: name has 8 characters, and the limit is 3",
        ),
    ],
)
def test_a_value_that_cannot_be_stored_changes_nothing(tmp_path, old, new, values, message):
    with stock_project(tmp_path, old, new) as project:
        project.define("""
            class Item(models.Model):
                name = models.CharField(max_length=3)
                ratio = models.FloatField(null=True)
        """)
        project.run(f"call_command('makemigrations'); call_command('migrate'); Item.objects.create({values})")
        project.add_raftlog("shop")
        project.manage("migrate")

        assert message in project.manage("raft", "move", "--noinput", code=1)

        assert project.evaluate("[Item.objects.using(each).count() for each in ('default', 'replicated')]") == [1, 0]
        assert "raft move" in project.run("Item.objects.count()", code=1)


@pytest.mark.postgresql
@pytest.mark.long("integration")
@pytest.mark.parametrize(("old", "new"), [("postgresql", "sqlite"), ("sqlite", "postgresql")])
def test_a_custom_field_neither_decodes_nor_encodes_its_values(tmp_path, old, new):
    with stock_project(tmp_path, old, new) as project:
        project.define("""
            class Encrypted(models.BinaryField):
                def from_db_value(self, value, *args):
                    raise ValueError("the key is missing")

                def get_prep_value(self, value):
                    return b"encrypted " + value

            class Item(models.Model):
                secret = Encrypted()
        """)
        project.run("call_command('makemigrations'); call_command('migrate'); Item.objects.create(secret=b'x')")
        project.add_raftlog("shop")

        move = "call_command('migrate'); call_command('raft', 'move', '--noinput')"
        assert project.evaluate("Item.objects.filter(secret=b'x').count()", after=move) == 1


@pytest.mark.long("integration")
@pytest.mark.parametrize("old", VENDORS)
def test_a_batch_is_bounded_in_bytes(tmp_path, old):
    with stock_project(tmp_path, old) as project:
        project.define("class Item(models.Model):\n    text = models.TextField()")
        project.run("""
            call_command("makemigrations")
            call_command("migrate")
            Item.objects.bulk_create(Item(text="x" * (200_000 if n % 100 == 99 else 9)) for n in range(5000))
        """)
        project.add_raftlog("shop")
        program = """
            from django.db import transaction
            from raftlog.contrib.beside_default.moving.rows import BATCH_BYTES, TableRows
            with transaction.atomic():
                stored = TableRows(Item, "default", "replicated").stored("default", "shop_item")
                batches = [(len(rows), sum(len(row[1]) for row in rows)) for rows in stored]
        """
        batches, limit = project.evaluate("[batches, BATCH_BYTES]", after=program)

        assert sum(count for count, _ in batches) == 5000
        assert max(size for _, size in batches) <= limit
        assert len(batches) < 15


@pytest.mark.postgresql
@pytest.mark.long("integration")
def test_a_decimal_without_max_digits_moves_there_and_back(tmp_path):
    with stock_project(tmp_path, "sqlite", "postgresql") as project:
        project.define("class Item(models.Model):\n    price = models.DecimalField()")
        project.run("call_command('makemigrations'); call_command('migrate'); Item.objects.create(price='1.1')")
        project.add_raftlog()

        move = "call_command('migrate'); call_command('raft', 'move', '--noinput')"
        price = "str(Item.objects.get(price='1.1').price)"
        on_sqlite = project.evaluate(price)
        for labels, expected in ((("shop",), "1.1"), ((), on_sqlite)):
            project.replicate(*labels)
            assert project.evaluate(price, after=move) == expected
