"""issue() gives an invoice the next number, inside a command. worker.py proposes it."""

from raftlog import command
from raftlog.contrib import sequences
from tests.contrib.invoices.models import Invoice


@command
def issue(ctx, *, token: str) -> int:
    return Invoice.objects.create(token=token, number=sequences.allocate(ctx, "invoice")).number
