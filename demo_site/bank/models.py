"""The bank's models: accounts, and the transfers and payments between them. All are ordinary Django models.

A transfer is a command (commands.py), which the leader runs. That suits heavily contended accounts. A payment is a
transaction (payments.py), which runs in the caller's process. The rows of both are replicated to all nodes.
Only the load test of `manage.py demo` makes payments, so the pages and the admin show transfers alone.

Two invariants hold on every node, whichever processes are killed (`audit` reports violations):

- No balance is ever negative.
- No money is created or lost: a balance is the account's deposits, plus what it received, minus what it sent.
"""

from django.db import models

from demo_site.bank.money import euros


class Account(models.Model):
    name = models.CharField(max_length=50, unique=True)
    balance = models.BigIntegerField(help_text="cents")
    paid_in = models.BigIntegerField(help_text="cents: the opening balance and all later deposits")

    class Meta:
        ordering = ["name"]

    def __str__(self) -> str:
        return self.name


class Transfer(models.Model):
    number = models.BigAutoField(primary_key=True)
    # The caller's name for the transfer. It is not unique, so that a command that was applied twice would show.
    reference = models.CharField(max_length=64, db_index=True)
    source = models.ForeignKey(Account, on_delete=models.PROTECT, related_name="outgoing")
    target = models.ForeignKey(Account, on_delete=models.PROTECT, related_name="incoming")
    amount = models.BigIntegerField(help_text="cents")
    made_at = models.DateTimeField(auto_now_add=True)

    class Meta:
        ordering = ["number"]

    def __str__(self) -> str:
        return f"{self.number}: €{euros(self.amount)} from {self.source} to {self.target}"


class Payment(models.Model):
    # Chosen by the payer, so that a payment with an unknown outcome can be retried without being made twice.
    reference = models.CharField(max_length=64, primary_key=True)
    source = models.ForeignKey(Account, on_delete=models.PROTECT, related_name="paid")
    target = models.ForeignKey(Account, on_delete=models.PROTECT, related_name="received")
    amount = models.BigIntegerField(help_text="cents")
    made_at = models.DateTimeField(auto_now_add=True)

    class Meta:
        ordering = ["made_at"]

    def __str__(self) -> str:
        return f"{self.reference}: €{euros(self.amount)} from {self.source} to {self.target}"


class Note(models.Model):
    account = models.ForeignKey(Account, on_delete=models.CASCADE)
    text = models.CharField(max_length=200)
    made_at = models.DateTimeField(auto_now_add=True)

    def __str__(self) -> str:
        return self.text
