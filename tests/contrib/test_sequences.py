"""A number is used if and only if its transaction commits. Numbers begin at 1 with each period."""

import datetime
import pickle
import threading
from contextlib import nullcontext

import pytest
from django.db import IntegrityError, connection, connections, models, transaction
from django.db.transaction import TransactionManagementError

from raftlog import retry_on_conflict
from raftlog.contrib import sequences
from raftlog.contrib.sequences.models import Sequence
from tests.contrib.databases import inline, make_tables, node, node_file, postgresql  # noqa: F401

NEW_YEAR = datetime.date(2026, 12, 31), datetime.date(2027, 1, 1)


class Invoice(models.Model):
    number = sequences.SequenceNumberField("invoice")
    of_year = sequences.SequenceNumberField("of year", restart="year", date_field="issued")
    issued = models.DateField()

    class Meta:
        app_label = "tests_contrib"

    def __str__(self):
        return f"{self.issued.year}-{self.of_year}"


@pytest.fixture(params=["inline", "postgresql"])
def database(request):
    request.getfixturevalue(request.param)
    make_tables(Sequence, Invoice)


def allocate(name="invoice", **options):
    with transaction.atomic():
        return sequences.next_number(name, **options)


def test_numbers_begin_at_1_and_each_name_has_its_own(database):
    assert [allocate(), allocate(), allocate("order"), allocate()] == [1, 2, 1, 3]
    assert (sequences.last_number("invoice"), sequences.last_number("order"), sequences.last_number("x")) == (3, 1, 0)


def test_a_rolled_back_number_is_allocated_again(database):
    assert allocate() == 1
    with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012 (one block is what is tested)
        assert sequences.next_number("invoice") == 2
        raise ZeroDivisionError
    with transaction.atomic():
        assert sequences.next_number("invoice") == 2
        with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012 (one block is what is tested)
            assert sequences.next_number("invoice") == 3
            raise ZeroDivisionError
        assert sequences.next_number("invoice") == 3
    assert allocate() == 4


def test_a_number_outside_a_transaction_is_refused(database):
    with pytest.raises(TransactionManagementError, match=r"with transaction\.atomic\(\):"):
        sequences.next_number("invoice")
    assert sequences.last_number("invoice") == 0


def test_a_sequence_starts_over_with_its_period(database):
    old, new = NEW_YEAR
    assert [allocate(restart="year", at=at) for at in (old, old, new, old)] == [1, 2, 1, 3]
    assert [allocate(restart="month", at=at) for at in (old, new, new)] == [1, 1, 2]
    assert allocate(restart="day", at=old) == 1
    assert sequences.last_number("invoice", restart="year", at=new) == 1


def test_fields_allocate_when_a_row_is_saved_for_the_first_time(database):
    with transaction.atomic():
        first = Invoice.objects.create(issued=NEW_YEAR[0])
        second, third = Invoice.objects.bulk_create([Invoice(issued=NEW_YEAR[0]), Invoice(issued=NEW_YEAR[1])])
    assert [(each.number, str(each)) for each in (first, second, third)] == [
        (1, "2026-1"),
        (2, "2026-2"),
        (3, "2027-1"),
    ]
    first.issued = NEW_YEAR[1]
    first.save()  # a saved invoice keeps its number, and needs no transaction
    assert Invoice.objects.get(pk=first.pk).of_year == 1
    given = Invoice.objects.create(number=100, of_year=100, issued=NEW_YEAR[0])
    assert (given.number, sequences.last_number("invoice")) == (100, 3)
    with pytest.raises(TransactionManagementError):
        Invoice.objects.create(issued=NEW_YEAR[0])


@pytest.mark.parametrize("around", [nullcontext, transaction.atomic], ids=["transaction", "savepoint"])
def test_a_field_allocates_again_after_a_rollback(database, around):
    invoice = Invoice(pk=100, issued=NEW_YEAR[0])
    with around():
        with transaction.atomic():
            invoice.save()
            transaction.set_rollback(True)
        invoice.number = 50  # a value that the caller sets stays
        with transaction.atomic():
            Invoice.objects.create(pk=101, issued=NEW_YEAR[0])
            invoice.save()
    assert sorted(Invoice.objects.values_list("number", "of_year")) == [(1, 1), (50, 2)]


def test_a_field_keeps_a_number_that_was_not_rolled_back(database):
    invoice, field = Invoice(), Invoice._meta.get_field("number")
    with transaction.atomic():
        assert field.pre_save(invoice, add=True) == field.pre_save(invoice, add=True) == 1
    invoice._state = pickle.loads(pickle.dumps(invoice._state))  # as in a cache
    assert field.pre_save(invoice, add=True) == 1


def test_fields_can_be_used_in_migrations():
    for name, is_unique in (("number", True), ("of_year", False)):
        field = Invoice._meta.get_field(name)
        _, path, args, kwargs = field.deconstruct()
        again = type(field)(*args, **kwargs)
        assert path == f"raftlog.contrib.sequences.fields.{type(field).__name__}"
        assert again.deconstruct()[1:] == field.deconstruct()[1:]
        assert (again.sequence, again.restart, again.unique, again.editable) == (
            field.sequence,
            field.restart,
            is_unique,
            False,
        )


def test_reset_goes_forward_and_backward_only_where_that_is_said(database):
    sequences.reset("invoice", 1000)
    assert allocate() == 1001
    with pytest.raises(ValueError, match=r"1001 is used, so numbers from 501 would .* may_repeat=True"):
        sequences.reset("invoice", 500)
    assert allocate() == 1002
    sequences.reset("invoice", 500, may_repeat=True)
    assert allocate() == 501
    with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012 (one block is what is tested)
        sequences.reset("invoice", 7000)
        raise ZeroDivisionError
    assert allocate() == 502


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: allocate(""), "the sequence's name is ''"),
        (lambda: allocate("a:b"), "without ':'"),
        (lambda: allocate("a\0"), "1 to 100 characters"),
        (lambda: allocate("x" * 101), "1 to 100 characters"),
        (lambda: allocate(3), "the sequence's name is 3"),
        (lambda: allocate(restart="week"), "restart is 'week'; it must be one of never, year, month, day"),
        (lambda: allocate(restart="year", at="2026"), "at is '2026'; it must be a date"),
        (lambda: sequences.reset("x", -1), "last is -1"),
        (lambda: sequences.reset("x", True), "last is True"),
        (lambda: sequences.reset("x", 2**63), "whole number from 0 to"),
        (lambda: sequences.SequenceNumberField("x", restart="weekly"), "restart is 'weekly'"),
    ],
)
def test_errors_name_the_wrong_value_and_no_number_is_allocated(inline, call, message):  # noqa: F811
    make_tables(Sequence)
    with pytest.raises(ValueError, match=message):
        call()
    assert not Sequence.objects.exists()


def test_a_sequence_ends_where_64_bits_do(database):
    sequences.reset("invoice", 2**63 - 2)
    assert allocate() == 2**63 - 1
    with pytest.raises(ValueError, match="is exhausted"):
        allocate()


def test_threads_allocate_every_number_exactly_once(inline):  # noqa: F811
    make_tables(Sequence)
    allocated: list[int] = []

    @retry_on_conflict
    def one() -> int:
        with transaction.atomic():
            return sequences.next_number("invoice")

    def work():
        try:
            for _ in range(20):
                allocated.append(one())
        finally:
            connections.close_all()

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(allocated) == list(range(1, 81))


def test_commands_allocate_through_the_log(node):  # noqa: F811
    make_tables(Sequence)
    from raftlog.commands.decorator import Command
    from raftlog.commands.registry import registry

    def number(*, fail: bool = False) -> int:
        allocated = sequences.next_number("invoice")
        if fail:
            raise IntegrityError("no")
        return allocated

    command = Command(number, name="tests_contrib.number")
    registry.add(command)
    try:
        assert command.propose() == 1
        with pytest.raises(IntegrityError):
            command.propose(fail=True)
        assert command.propose() == 2
    finally:
        registry.remove(command)
    assert not connection.in_atomic_block
