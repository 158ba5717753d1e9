"""Generates a project's models with every built-in field, relation and constraint, and awkward rows for them."""

import random

# A field -> values that both engines can store, as source code.
FIELDS = {
    "BigIntegerField()": ["0", "-2**63", "2**63 - 1"],
    "BinaryField()": ["b''", "b'\\0\\xff%s'", "bytes(range(256)) * 20"],
    "BooleanField()": ["True", "False"],
    "CharField(max_length=12)": ["''", "'007'", "'1e3'", "' Köln 🙂 '", "'100% %s \\\\'", "'x' * 12"],
    "DateField()": ["date(1, 1, 1)", "date(2024, 2, 29)", "date(9999, 12, 31)"],
    "DateTimeField()": [
        "datetime(2024, 10, 27, 0, 30, tzinfo=UTC)",
        "datetime(1899, 1, 1, 2, 3, 4, 500, tzinfo=timezone(timedelta(hours=5)))",
        "datetime(9000, 12, 31, 23, 59, 59, 999999, tzinfo=UTC)",
    ],
    "DecimalField(max_digits=20, decimal_places=4)": ["Decimal('0.1')", "Decimal('-99999999999.9999')", "Decimal(7)"],
    "DurationField()": ["timedelta()", "timedelta(-1, 5, 1)", "timedelta(days=400, microseconds=7)"],
    "EmailField()": ["'Ada@Example.org'", "''"],
    "FileField()": ["'a/ö.txt'", "''"],
    "FilePathField(path='.')": ["'./b'"],
    "FloatField()": ["0.1 + 0.2", "-0.0", "1e308", "5e-324", "float('inf')", "3.0"],
    "GenericIPAddressField()": ["'10.0.0.1'", "'2001:DB8:0::1'", "'::ffff:1.2.3.4'", "'::1.2.3.4'"],
    "ImageField()": ["'c.png'"],
    "IntegerField()": ["0", "-2**31", "2**31 - 1"],
    "JSONField()": [
        "{'größe': 42, 'a': ['Köln', None, 1.5, 1e20]}",
        "{'a': {'b': '🙂\\n\"'}}",
        "'ö'",
        "[]",
        "7",
        "10**25",
        "models.JSONNull()",
    ],
    "PositiveBigIntegerField()": ["0", "2**63 - 1"],
    "PositiveIntegerField()": ["0", "2**31 - 1"],
    "PositiveSmallIntegerField()": ["0", "32767"],
    "SlugField()": ["'a-b'", "'A-B'"],
    "SmallIntegerField()": ["-32768", "32767"],
    "TextField()": ["''", "'NULL'", "'a\\r\\nb\\t'", "'ß' * 5000"],
    "TimeField()": ["time()", "time(1, 2, 3, 400)", "time(23, 59, 59, 999999)"],
    "URLField()": ["'https://example.org/ö?a=%20'"],
    "UUIDField()": ["UUID(int=0)", "UUID('12345678-1234-5678-1234-567812345678')", "UUID(int=2**128 - 1)"],
}
# By the engine that stores them, values that the other one would refuse or change.
NOT_PORTABLE = {
    "sqlite": {
        "CharField(max_length=12)": "'x' * 12 + ' '",
        "IntegerField()": "2**31",
        "JSONField()": "{'a': 'b\\0'}",
        "SmallIntegerField()": "-32769",
        "TextField()": "'a\\0b'",
    },
    "postgresql": {
        "DecimalField(max_digits=20, decimal_places=4)": "Decimal('1234567890123456.7891')",
        "FloatField()": "float('nan')",
    },
}
KEYS = {
    "AutoField(primary_key=True)": "{n} * 3",
    "BigAutoField(primary_key=True)": "2**40 + {n}",
    "SmallAutoField(primary_key=True)": "{n}",
    "CharField(max_length=9, primary_key=True)": "'ö{n}'",
    "UUIDField(primary_key=True)": "UUID(int={n})",
}
RULES = ["CASCADE", "PROTECT", "SET_NULL", "DO_NOTHING"]
DATABASE_RULES = ["DB_CASCADE", "DB_SET_NULL"]  # Django does not mix the two kinds
CONSTRAINTS = [
    "UniqueConstraint(fields=['serial'], name='{name}')",
    "UniqueConstraint(fields=['serial', 'word'], condition=models.Q(serial__gt=1), name='{name}')",
    "UniqueConstraint(Lower('word'), name='{name}')",
    "CheckConstraint(condition=models.Q(serial__lt=1000), name='{name}')",
]
ONLY_POSTGRESQL = [
    "UniqueConstraint(fields=['serial'], deferrable=models.Deferrable.DEFERRED, name='{name}')",
    "UniqueConstraint(fields=['serial'], include=['word'], name='{name}')",
    "UniqueConstraint(fields=['serial'], nulls_distinct=False, name='{name}')",
]
IMPORTS = """
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID
from django.db.models.functions import Lower
"""
TABLES, ROWS = 4, 7


class Generated:
    """`source` defines the models and fill(). `flaw` is the name that a refusal must have, if there is to be one."""

    def __init__(self, seed, old, new):
        self._random = rng = random.Random(seed)
        self._rules = rng.choice([RULES, DATABASE_RULES])
        self._old = old
        self._wanted_flaw = rng.choice([*NOT_PORTABLE[old], "constraint"]) if old != new and seed % 3 == 2 else ""
        self.flaw = ""
        fields = rng.sample(sorted(FIELDS), len(FIELDS))
        self._keys = [rng.choice(sorted(KEYS)) for _ in range(TABLES)]
        self._classes, self._fill = [], []
        for number in range(TABLES):
            self._add_model(number, fields[number::TABLES])
        self._add_related_models()
        self.source = "\n".join([IMPORTS, *self._classes, "def fill():", *(f"    {line}" for line in self._fill)])

    def _add_model(self, number, fields):
        rng, name = self._random, f"Model{number}"
        target = rng.randrange(number + 1)  # itself or an earlier one
        constraints = rng.sample(CONSTRAINTS, 2)
        if self._wanted_flaw == "constraint" and self._old == "postgresql" and not self.flaw:
            constraints.append(rng.choice(ONLY_POSTGRESQL))
            self.flaw = f"constraint_{number}_2"
        constraints = [each.format(name=f"constraint_{number}_{at}") for at, each in enumerate(constraints)]
        lines = [
            f"id = models.{self._keys[number]}",
            f"serial = models.IntegerField(unique={rng.random() < 0.3}, db_index=True)",
            "word = models.CharField(max_length=20, db_default='none')",
            "twice = models.GeneratedField(expression=models.F('serial') * 2, output_field=models.IntegerField(), "
            "db_persist=True)",
            f"link = models.ForeignKey('Model{target}', models.{rng.choice(self._rules)}, null=True, related_name='+')",
            *(f"f{at} = models.{_nullable(field)}" for at, field in enumerate(fields)),
            "class Meta:",
            f"    constraints = [{', '.join(f'models.{each}' for each in constraints)}]",
            f"    indexes = [models.Index(fields=['-serial', 'word'], name='index_{number}')]",
            f"    unique_together = {rng.choice([[], [('word', 'link')]])}",
        ]
        self._classes.append("\n    ".join([f"class {name}(models.Model):", *lines]))
        for row in range(1, ROWS + 1):
            values = [f"f{at}={self._value(field, row, f'f{at}')}" for at, field in enumerate(fields)]
            key = KEYS[self._keys[number]].format(n=row)
            self._fill.append(f"{name}.objects.create(id={key}, serial={row}, word='w{row}', {', '.join(values)})")
        last = KEYS[self._keys[target]].format(n=ROWS)
        self._fill.append(f"{name}.objects.filter(serial__lt=3).update(link_id={last})")

    def _value(self, field, row, column):
        if field == self._wanted_flaw and row == 1:
            self.flaw = column
            return NOT_PORTABLE[self._old][field]
        values = FIELDS[field]
        return values[row - 1] if row <= len(values) else self._random.choice([*values, "None"])

    def _add_related_models(self):
        rule = self._rules[0]
        self._classes.append(f"""
class Detail(models.Model):
    owner = models.OneToOneField(Model0, models.{rule})

class Pair(models.Model):
    pk = models.CompositePrimaryKey("left_id", "day")
    left = models.ForeignKey(Model1, models.{rule})
    day = models.DateField()

class Tag(models.Model):
    pass

class Item(models.Model):
    tags = models.ManyToManyField(Tag)

class Book(Item):
    pages = models.IntegerField(default=7)
""")
        self._fill += [
            "Detail.objects.create(owner=Model0.objects.earliest('serial'))",
            "Pair.objects.create(left=Model1.objects.earliest('serial'), day=date(2020, 1, 2))",
            "Book.objects.create().tags.add(Tag.objects.create(), Tag.objects.create())",
            "Tag.objects.create().delete()",
        ]


def _nullable(field):
    return f"{field[:-1]}{'' if field.endswith('()') else ', '}null=True, blank=True)"
