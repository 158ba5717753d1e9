"""What the page says about a log entry: a label for its box, and a sentence that is true to the entry's outcome."""

from decimal import Decimal
from typing import Any, NamedTuple

from demo_site.bank.money import euros
from raftlog.operations.inspection.entries import SUCCEEDED

NEW_LEADER, OTHER, REFUSED, REPEAT = "★", "·", "✕", "="
MAX_LABEL = 4  # characters that fit into a box
MAX_CALLS = 3  # of one entry, that its sentence names
BANK_COMMANDS = ("bank.transfer", "bank.pay_in", "bank.open_account")
REASONS = {"NotEnoughMoney": "too little money", "IntegrityError": "name taken"}


class Label(NamedTuple):
    short: str
    sentence: str


def label_of(items: list[dict[str, Any]], leader: str) -> Label:
    """Return the label of one log entry.

    `items` is what describe() yields for the entry, with an item for each call of a command.
    """
    if items[0]["kind"] == "no-op":
        return Label(NEW_LEADER, f"Node {leader} becomes the leader")
    labels = [_label_of_call(item) for item in items if item.get("command") in BANK_COMMANDS]
    if not labels:
        return Label(OTHER, "another write, such as a login or a note")
    labels.sort(key=lambda label: label.short in (REFUSED, REPEAT))  # the calls that took effect come first
    sentences = [label.sentence for label in labels[:MAX_CALLS]]
    if len(labels) > MAX_CALLS:
        sentences.append(f"And {len(labels) - MAX_CALLS} more")
    done = sum(label.short not in (REFUSED, REPEAT) for label in labels)
    return Label(f"{done}×" if done > 1 else labels[0].short, ". ".join(sentences))


def _label_of_call(call: dict[str, Any]) -> Label:
    arguments = call["arguments"] or {}
    cents = arguments.get("amount", arguments.get("balance", 0))
    if not isinstance(cents, int):  # the leader also logs a call that it has refused for its arguments
        return Label(REFUSED, "Refused: a call with an invalid amount")
    name, source, target = (arguments.get(key) for key in ("name", "source", "target"))
    amount, short = f"€{euros(cents)}", abbreviate(cents)
    match call["command"]:
        case "bank.transfer":
            request, done = f"a transfer of {amount} from {source} to {target}", f"{source} pays {target} {amount}"
        case "bank.pay_in":
            request, done = f"a deposit of {amount} for {name}", f"{name} deposits {amount}"
        case _:
            request, done = f"an account for {name}", f"{name} opens an account with {amount}"
    # No node applies calls that ran under an earlier leader than the one that appended them.
    if call["outcome"] != SUCCEEDED or call["worker"]["term"] != call["term"]:
        reason = REASONS.get(call.get("exception", "").rpartition(".")[2])
        return Label(REFUSED, f"Refused ({reason}): {request}" if reason else f"Refused: {request}")
    if call["repeat"]:
        return Label(REPEAT, f"Ignored as a repeat: {request}")
    if call["command"] != "bank.transfer":
        short = f"+{short}" if len(short) < MAX_LABEL else "+"
    return Label(short, done)


def abbreviate(cents: int) -> str:
    """Return an amount in euros that fits into a box, such as "4.50", "~13" or "5k"."""
    if len(exact := euros(cents)) <= MAX_LABEL:
        return exact
    amount = Decimal(cents) / 100
    if round(amount) < 1000:
        return f"~{round(amount)}"
    for suffix in "kMBT":
        amount /= 1000
        if round(amount) < 1000:
            return f"{amount:.{1 if amount < 10 else 0}f}".removesuffix(".0") + suffix
    return "…"
