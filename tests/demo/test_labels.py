"""An entry's label and sentence say what became of it, and the label fits into its box."""

import pytest

from demo_site.room.labels import MAX_LABEL, abbreviate, label_of

TRANSFER = {"source": "Ada", "target": "Ben", "amount": 450}
REQUEST = "a transfer of €4.50 from Ada to Ben"


def call(command="transfer", arguments=TRANSFER, **fields):
    item = {"kind": "command", "command": f"bank.{command}", "arguments": arguments, "outcome": "succeeded"}
    return item | {"repeat": False, "term": 2, "worker": {"term": 2}} | fields


def failed(exception, *arguments):
    return call(*arguments, outcome="failed", exception=exception)


@pytest.mark.parametrize(
    ("items", "short", "sentence"),
    [
        ([call()], "4.50", "Ada pays Ben €4.50"),
        ([call("pay_in", {"name": "Zoe", "amount": 1000})], "+10", "Zoe deposits €10"),
        ([call("open_account", {"name": "Zoe"})], "+0", "Zoe opens an account with €0"),
        ([{"kind": "no-op"}], "★", "Node a becomes the leader"),
        ([{"kind": "transaction"}], "·", "another write, such as a login or a note"),
        ([failed("bank.NotEnoughMoney")], "✕", f"Refused (too little money): {REQUEST}"),
        ([failed("IntegrityError", "open_account", {"name": "Z"})], "✕", "Refused (name taken): an account for Z"),
        ([failed("TypeError", "transfer", {"amount": "1"})], "✕", "Refused: a call with an invalid amount"),
        ([call(outcome="rolled_back")], "✕", f"Refused: {REQUEST}"),
        ([call(worker={"term": 1})], "✕", f"Refused: {REQUEST}"),
        ([call(repeat=True)], "=", f"Ignored as a repeat: {REQUEST}"),
        ([failed("ValueError"), call()], "4.50", f"Ada pays Ben €4.50. Refused: {REQUEST}"),
        ([call()] * 5, "5×", "Ada pays Ben €4.50. " * 3 + "And 2 more"),
    ],
)
def test_an_entry_is_named_by_its_outcome(items, short, sentence):
    assert label_of(items, "a") == (short, sentence)


@pytest.mark.parametrize(
    ("cents", "short"),
    [(1, "0.01"), (12_75, "~13"), (999_00, "999"), (999_99, "1k"), (5_000_00, "5k"), (1_500_00, "1.5k")],
)
def test_an_amount_is_abbreviated(cents, short):
    assert abbreviate(cents) == short


def test_every_amount_fits():
    amounts = [10**power - less for power in range(2, 20) for less in (0, 1, 10 ** (power - 2))]
    assert max(len(abbreviate(cents)) for cents in amounts) == MAX_LABEL
