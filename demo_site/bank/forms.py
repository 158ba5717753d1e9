"""The bank's forms. Each turns what was typed into the arguments of a command, and proposes it.

Each form has an idempotency key, so it takes effect once, however often the browser sends it.
"""

import unicodedata
import uuid
from decimal import Decimal
from typing import Any

from django import forms
from django.db import IntegrityError

from demo_site.bank.commands import NotEnoughMoney, open_account, transfer
from demo_site.bank.models import Account
from demo_site.bank.money import euros

CENT = Decimal("0.01")
MAX_EUROS = 1_000_000


def normalize_name(typed: str) -> str:
    """Return one spelling for names that look the same in a page, such as "Mary Ann" with one space or two."""
    return unicodedata.normalize("NFC", " ".join(typed.split()))


class NameField(forms.CharField):
    default_error_messages = {"required": "An account needs a name."}

    def to_python(self, value: Any) -> str:
        return normalize_name(super().to_python(value) or "")


class EurosField(forms.DecimalField):
    """Accepts euros, and returns cents."""

    default_error_messages = {
        "required": "Enter an amount.",
        "invalid": "Enter the amount as a number, such as 4.50.",
        "min_value": "The amount must be at least %(limit_value)s.",
        "max_value": f"The amount must be at most {MAX_EUROS:,}.",
        "max_decimal_places": "The amount can have at most two decimal places.",
    }

    def __init__(self, **options: Any) -> None:
        super().__init__(max_value=MAX_EUROS, decimal_places=2, **options)

    def clean(self, value: Any) -> int:
        return int((super().clean(value) or 0) * 100)


class IdempotencyKeyField(forms.UUIDField):
    """A hidden key that is new each time an empty form is shown, and stays the same when a sent one is shown again.

    Nobody can guess a random key, so it needs no `idempotency_scope`.
    """

    widget = forms.HiddenInput
    default_error_messages = dict.fromkeys(["required", "invalid"], "The form was incomplete. Send it again.")

    def __init__(self) -> None:
        super().__init__(label="", initial=uuid.uuid4)

    def clean(self, value: Any) -> str:
        return str(super().clean(value))


def account_field(label: str) -> forms.Field:
    errors = {"required": "Choose two accounts.", "invalid_choice": "There is no account for %(value)s."}
    return forms.ModelChoiceField(
        Account.objects.all(), label=label, to_field_name="name", empty_label=None, error_messages=errors
    )


class CommandForm(forms.Form):
    not_done: str  # how the message about a refusal begins

    key = IdempotencyKeyField()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, auto_id=False, **kwargs)  # the forms share a page, and each has a field called "key"

    def propose(self) -> str:
        """Return a sentence that confirms the change. Raises ValidationError and RaftlogError."""
        raise NotImplementedError

    def renew_key(self) -> None:
        """Show the form with a new key, which makes it a new request."""
        self.data = self.data.copy()
        self.data["key"] = str(uuid.uuid4())


class OpenAccountForm(CommandForm):
    not_done = "The account was not opened"

    name = NameField(max_length=50)
    balance = EurosField(label="Initial deposit (euros)", min_value=0, initial=10, required=False)

    def propose(self) -> str:
        name, balance, key = self.cleaned_data["name"], self.cleaned_data["balance"], self.cleaned_data["key"]
        try:
            once = open_account.using(idempotency_key=key)
            once.propose(name=name, balance=balance)
        except IntegrityError as error:
            raise forms.ValidationError(f"{name} already has an account.") from error
        return f"Opened an account for {name}."


class TransferForm(CommandForm):
    not_done = "The transfer was not made"

    source = account_field("From")
    target = account_field("To")
    amount = EurosField(label="Amount (euros)", min_value=CENT, initial=1)

    def clean(self) -> None:
        source = self.cleaned_data.get("source")
        if source is not None and source == self.cleaned_data.get("target"):
            raise forms.ValidationError("Choose two different accounts.")

    def propose(self) -> str:
        source, target = self.cleaned_data["source"].name, self.cleaned_data["target"].name
        amount, key = self.cleaned_data["amount"], self.cleaned_data["key"]
        try:
            once = transfer.using(idempotency_key=key)
            number = once.propose(source=source, target=target, amount=amount, reference=key)
        except NotEnoughMoney as error:
            raise forms.ValidationError(f"{source} has less than €{euros(amount)}.") from error
        return f"Transfer {number} made: {source} paid {target} €{euros(amount)}."
