"""The page "Commands" lists the registered commands with their recent outcomes and their usual durations."""

import datetime
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from django.core.exceptions import PermissionDenied

from demo_site.bank.commands import NotEnoughMoney
from raftlog.admin import commands, log_reader
from raftlog.apply.failures import read_failure
from raftlog.commands.cron import Cron
from raftlog.commands.failures import encode_failure
from raftlog.commands.function import CommandFunction
from raftlog.operations.inspection import read_log
from raftlog.operations.status import call_durations
from raftlog.operations.status.call_durations import DurationHistogram
from raftlog.raft.server.measures import Histogram
from tests.admin.log_pages import call, text_of

PAGE = "/admin/raftlog/cluster/commands/"
EXPECTED = read_failure(encode_failure(NotEnoughMoney("0 left"), (NotEnoughMoney,)))


@pytest.fixture
def page(pages, monkeypatch):
    monkeypatch.setattr("tests.admin.log_pages.URL", PAGE)
    pages.payloads += [call("bank.transfer", {}, result=each) for each in (1, 2, 3, EXPECTED, EXPECTED, KeyError())]
    return pages


def test_calls_are_counted_by_outcome_with_links_and_without_a_node(page):
    markup = page.markup()
    signature = "(source: str, target: str, amount: int, reference: str = '') → int, raises NotEnoughMoney"
    assert f"bank.transfer {signature} 3 2 1" in text_of(markup)
    assert "bank.pay_in (name: str, amount: int) → None 0 0 0" in text_of(markup)
    assert 'href="/admin/raftlog/cluster/log/?command=bank.transfer&amp;outcome=expected"' in markup
    assert ["Usual duration" in markup, "Rejected" in markup, "errornote" in markup] == [False] * 3


def test_only_the_newest_entries_are_counted_and_the_page_says_which(page, monkeypatch):
    monkeypatch.setattr(commands, "MAX_ENTRIES", 4)
    page.rejected[3] = "conflict"
    text = text_of(page.markup())
    assert "Calls since 2025-12-31 18:00:00-0600, in the newest 4 entries" in text
    assert "Succeeded Expected exception Failed Rejected" in text
    assert "NotEnoughMoney 0 2 1 1" in text


def test_the_duration_is_the_median_of_all_members_that_respond(page, monkeypatch):
    def send(settings, request, target, timeout):
        if target == "down":
            raise ConnectionRefusedError
        histogram = Histogram()
        histogram.observe(*{None: (0.0001, 3), "b": (0.003, 2), "c": (4.0, 3)}[target])
        histograms = {"bank.transfer": histogram, "bank.pay_in": Histogram()}
        return {command: DurationHistogram(**each.as_data()) for command, each in histograms.items()}

    status = SimpleNamespace(members={name: SimpleNamespace(address=name) for name in ("b", "c", "down")})
    monkeypatch.setattr(call_durations, "fetch_status", lambda settings, timeout: status)
    monkeypatch.setattr(call_durations, "send", send)
    text = text_of(page.markup())
    assert ("3 2 1 2–5 ms" in text, "None 0 0 0 –" in text) == (True, True)


def test_a_default_is_shown_like_an_argument():
    def pay(days: list[datetime.date], limit=7, api_key: str = "s3cret"): ...

    command = CommandFunction(pay, name="shop.pay")
    assert commands.signature_text(command, shows_defaults=False) == "(days: list[date], limit = …, api_key: str = …)"
    shown = commands.signature_text(command, shows_defaults=True)
    assert ("limit = 7" in shown, "s3cret" in shown) == (True, False)


def test_the_page_requires_the_permission_to_view_the_log(page):
    with pytest.raises(PermissionDenied):
        page.get_with("", ["raftlog.view_cluster"])


@dataclass(frozen=True)
class Gateway:
    name: str
    password: str


def test_a_secret_field_of_a_default_is_hidden():
    def pay(gateway: Gateway = Gateway("acme", "s3cret")): ...

    shown = commands.signature_text(CommandFunction(pay, name="shop.pay"), shows_defaults=True)
    assert ("acme" in shown, "s3cret" in shown) == (True, False)


@pytest.mark.parametrize("exists", [True, False])
def test_a_data_directory_that_is_empty_or_missing_is_not_called_damaged(page, settings, tmp_path, monkeypatch, exists):
    monkeypatch.setattr(log_reader, "open_source", read_log.open_source)
    settings.RAFTLOG = {"DATA_DIR": str(tmp_path / "data")}
    if exists:
        (tmp_path / "data").mkdir()
    assert "This host has no log yet." in page.markup()


def test_a_periodic_command_is_shown_with_its_expression(page, monkeypatch):
    monkeypatch.setattr(commands.registry, "schedules", lambda: {"bank.pay_in": Cron("0 3 * * *", "Europe/Berlin")})
    assert 'amount: int) → None, cron="0 3 * * *" (Europe/Berlin)' in text_of(page.markup())


def test_a_signature_shows_a_class_that_is_defined_after_the_command():
    source = "def book(seats: list[Seat]) -> Seat: ..."
    exec(compile(source, "shop", "exec", dont_inherit=True), namespace := {"__name__": "shop"})
    book = CommandFunction(namespace["book"], name="shop.book")
    exec("import enum\nclass Seat(enum.Enum): AISLE = 1", namespace)
    assert commands.signature_text(book, shows_defaults=True) == "(seats: list[Seat]) → Seat"
