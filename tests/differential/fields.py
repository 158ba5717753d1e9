"""Fields of the differential test's generated models, and values for them, as texts of Python.

The beginning of a field's name says what it holds: `now` a time of the clock, `any` a random value.
"""

import random
from typing import Any, Final

from django.db import models

# The beginning of the name, and the field. More arguments take the place of `{}`.
PLAIN: Final = (
    ("whole", "models.IntegerField({})"),
    ("whole", "models.IntegerField({})"),
    ("small", "models.PositiveSmallIntegerField({})"),
    ("big", "models.BigIntegerField({})"),
    ("text", "models.TextField({})"),
    ("word", "models.CharField(max_length=60, {})"),
    ("word", "models.CharField(max_length=60, {})"),
    ("flag", "models.BooleanField({})"),
    ("price", "models.DecimalField(max_digits=9, decimal_places=2, {})"),
    ("ratio", "models.FloatField({})"),
    ("day", "models.DateField({})"),
    ("hour", "models.TimeField({})"),
    ("moment", "models.DateTimeField({})"),
    ("lasts", "models.DurationField({})"),
    ("data", "models.JSONField({})"),
    ("bytes", "models.BinaryField({})"),
    ("code", "models.UUIDField({})"),
    ("slug", "models.SlugField({})"),
    ("address", "models.GenericIPAddressField({})"),
)
ONLY_POSTGRESQL: Final = (
    ("array", "postgres_fields.ArrayField(models.IntegerField(), {})"),
    ("span", "postgres_fields.IntegerRangeField({})"),
    ("search", "postgres_search.SearchVectorField(null=True)"),
)
# Django or the database gives these fields their values.
FILLED: Final = (
    ("now", "models.DateTimeField(auto_now=True)"),
    ("now", "models.DateTimeField(auto_now_add=True)"),
    ("now", "models.DateTimeField(db_default=functions.Now())"),
    ("any", "models.FloatField(db_default=functions.Random())"),
    ("any", "models.UUIDField(default=uuid.uuid4)"),
    ("whole", "models.IntegerField(db_default=7)"),
    ("word", "models.CharField(max_length=60, db_default='100%')"),
    ("whole", "models.IntegerField(db_default=Value(3) * 4)"),
    ("data", "models.JSONField(db_default={'a': 'it''s; 100%'})"),
)
FILLED_BY_POSTGRESQL: Final = (
    ("any", "models.UUIDField(db_default=models.Func(function='gen_random_uuid'))"),
    ("now", "models.DateTimeField(db_default=models.Func(function='clock_timestamp'))"),
    ("any", "models.TextField(db_default=functions.MD5(functions.Cast(functions.Random(), models.TextField())))"),
)
# Texts that a parser of SQL might misread.
WORDS: Final = (
    "tea",
    "100%",
    "it''s",
    "a; DROP TABLE b --",
    "/* no comment */",
    "naïve ☕",
    "SELECT %s",
    "$$ x $$",
    'say "yes"',
    "",
    " \\ ",
    "line\nline",
    "INSERT INTO a RETURNING",
)


def plain(engine: str) -> tuple[tuple[str, str], ...]:
    return PLAIN + ONLY_POSTGRESQL if engine == "postgresql" else PLAIN


def filled(engine: str) -> tuple[tuple[str, str], ...]:
    return FILLED + FILLED_BY_POSTGRESQL if engine == "postgresql" else FILLED


def value(rng: random.Random, field: models.Field) -> str:
    """A random value for the field, as text of Python."""
    if field.null and rng.random() < 0.2:
        return "None"
    kind = type(field).__name__
    number = rng.randrange(1, 30)
    made: dict[str, Any] = {
        "BooleanField": rng.random() < 0.5,
        "TextField": rng.choice(WORDS),
        "CharField": rng.choice(WORDS),
        "SlugField": f"s-{number}",
        "BinaryField": bytes([0, number, 255]),
        "JSONField": rng.choice(([], {"a": [1, None, "ü"]}, number, "x%s", {"b": 1.5})),
        "FloatField": number / 4,
        "GenericIPAddressField": f"10.0.0.{number}",
        "ArrayField": [number, 2, number],
        "IntegerRangeField": (number, number + 5),
    }
    texts = {
        "DecimalField": f"decimal.Decimal('{number}.25')",
        "DateField": f"datetime.date(2001, 2, {number % 28 + 1})",
        "TimeField": f"datetime.time(4, {number}, 6, {number * 7})",
        "DateTimeField": f"datetime.datetime(2001, 2, 3, 4, {number}, 6, {number * 7}, tzinfo=datetime.UTC)",
        "DurationField": f"datetime.timedelta(days={number}, microseconds=5)",
        "UUIDField": f"uuid.UUID(int={number})",
    }
    return texts[kind] if kind in texts else repr(made.get(kind, number))


def is_given(field: models.Field) -> bool:
    """Whether a program sets the field. Keys, and fields for times and random values, get theirs without it."""
    is_own = field.is_relation or field.primary_key or field.generated
    return not (is_own or field.name.startswith(("now", "any", "search")) or field.name == "_order")


def in_order(model: type[models.Model]) -> list[models.Field]:
    """The fields by which rows are sorted. Rows that are equal in all of them are interchangeable."""
    found = [field for field in model._meta.concrete_fields if is_given(field)]
    return sorted(found, key=lambda field: field.name != "mark")
