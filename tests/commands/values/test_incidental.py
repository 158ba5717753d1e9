"""A failed call stores what the project has raised, and nothing that a library has attached to that."""

import json
from dataclasses import dataclass
from functools import cached_property
from types import SimpleNamespace

import pytest
from django.core.exceptions import ValidationError
from django.core.validators import MaxValueValidator
from django.db import models
from django.db.models import ProtectedError

from raftlog.commands import failures
from raftlog.commands.values import codec
from tests.apply.warehouse.models import Item, Order

SECRET = "CONFIDENTIAL"
DECLARED = (ValidationError, ProtectedError, ValueError)


def loaded_item():
    return Item(id=7, name=SECRET, stock=3)


@dataclass
class Reference:
    key: int

    @cached_property
    def name(self):
        return SECRET


def used_reference():
    reference = Reference(7)
    assert reference.name
    return reference


def duplicate():
    raise ValidationError({"name": [loaded_item().unique_error_message(Item, ("name",))]})


def duplicate_for_date():
    raise ValidationError({"name": [loaded_item().date_error_message("date", "name", "stock")]})


def too_long():
    Item(name=SECRET * 10).clean_fields()


def too_large():
    MaxValueValidator("A")(SECRET)


def protected():
    models.PROTECT(None, Order._meta.get_field("item"), [loaded_item()], "default")


def invalid_json():
    json.loads(f'["{SECRET}", ')


def invalid_text():
    f"{SECRET} é {SECRET}".encode("ascii")


def handled():
    try:
        {}[SECRET]
    except KeyError:
        raise ValueError("unknown")  # noqa: B904  (the implicit context is what is tested)


def with_reference():
    raise ValueError(used_reference())


def result_of(function, raises=DECLARED):
    command = SimpleNamespace(function=function, raises=failures.declare(raises, "test"), name="test")
    with pytest.raises(DECLARED) as raised:
        function()
    return failures.describe(command, raised.value)[0]


@pytest.mark.parametrize("raises", [DECLARED, ()], ids=["declared", "undeclared"])
@pytest.mark.parametrize(
    "function",
    [
        duplicate,
        duplicate_for_date,
        too_long,
        too_large,
        protected,
        invalid_json,
        invalid_text,
        handled,
        with_reference,
    ],
)
def test_a_failure_stores_no_data_by_accident(function, raises):
    assert SECRET.encode() not in result_of(function, raises)


def test_an_argument_is_stored_without_its_cached_properties():
    assert SECRET.encode() not in codec.encode(used_reference())


def test_the_caller_gets_the_keys_of_protected_objects():
    (item,) = failures.decode_failure(result_of(protected)).protected_objects
    assert (type(item), item.pk, item.get_deferred_fields()) == (Item, 7, {"name", "stock"})


def test_the_caller_gets_the_other_parameters_of_a_validator():
    (error,) = failures.decode_failure(result_of(too_long)).error_dict["name"]
    assert (error.code, error.params) == ("max_length", {"limit_value": 50, "show_value": 120})


def test_a_traceback_shows_where_a_chained_exception_was_raised():
    text = failures.decode_failure(result_of(handled, ())).traceback
    assert text.index("{}[SECRET]") < text.index("\nKeyError\n") < text.index("ValueError: unknown")


def test_an_instance_that_the_project_attaches_stays_although_django_raises_its_error_again(monkeypatch):
    def clean(self):
        raise ValidationError("refused", params={"model": self, "value": 5})

    monkeypatch.setattr(Item, "clean", clean)
    result = result_of(lambda: loaded_item().full_clean(validate_unique=False, validate_constraints=False))
    (error,) = failures.decode_failure(result).error_dict["__all__"]
    assert (vars(error.params["model"])["name"], error.params["value"]) == (SECRET, 5)
