"""issue() gives an invoice the next number, inside a command. worker.py proposes it."""

from raftlog import command
from raftlog.contrib import sequences
from tests.contrib.invoices.models import Invoice


@command
def issue(*, token: str) -> int:
    return Invoice.objects.create(token=token, number=sequences.next_number("invoice")).number
