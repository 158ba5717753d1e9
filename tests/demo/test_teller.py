"""The demo's application process looks up an unknown outcome, and counts it."""

from unittest import mock

import pytest

from demo_site.bank.management.commands import teller
from demo_site.demo.ledger import Ledger
from raftlog.exceptions import OutcomeUnknown

UNKNOWN = OutcomeUnknown("no answer", "id")


@pytest.mark.parametrize(("found", "attempts"), [(None, 1), (UNKNOWN, 2)])
def test_a_payment_is_repeated_only_if_the_lookup_finds_nothing(monkeypatch, found, attempts):
    monkeypatch.setattr(teller, "pay", pay := mock.Mock(side_effect=[UNKNOWN, None]))
    monkeypatch.setattr(teller, "outcome", mock.Mock(side_effect=[found]))
    ledger = Ledger(1)
    ledger.note({"reference": "payment-1"}, teller.answer("payment", "payment-1"))
    assert pay.call_count == attempts
    assert (ledger.acknowledged, ledger.looked_up, ledger.unknown) == ({"payment-1"}, {"payment-1"}, set())
