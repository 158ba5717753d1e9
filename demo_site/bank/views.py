"""A single page that shows this node's data, with forms that propose commands."""

import math

from django.conf import settings
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render

from demo_site.bank.forms import CommandForm, OpenAccountForm, TransferForm
from demo_site.bank.models import Account, Transfer
from demo_site.bank.sites import node_sites
from raftlog import linearizable, max_staleness
from raftlog.exceptions import (
    IdempotencyKeyReused,
    OutcomeUnknown,
    Overloaded,
    RaftlogError,
    ReadNotConfirmed,
    RetryableError,
)

FORMS: dict[str, type[CommandForm]] = {"open": OpenAccountForm, "transfer": TransferForm}
CATCH_UP_TIMEOUT = 2.0  # seconds
UNCONFIRMED = "Your change is not confirmed, because {}. Send the same form again: it takes effect only once."


@max_staleness(math.inf)  # the page shows this node's own copy, even while it is cut off
def front(request: HttpRequest) -> HttpResponse:
    """Show the bank as this node sees it. A POST proposes a command, and shows the form again unless that succeeds."""
    submitted = {}
    if (action := request.POST.get("action", "")) in FORMS:
        form = FORMS[action](request.POST)
        if _submit(request, form):
            return redirect("front")
        submitted[action] = form
    is_up_to_date = _catch_up()
    accounts = list(Account.objects.all())
    two_accounts = dict(zip(["source", "target"], accounts, strict=False))
    context = {
        "node_id": settings.NODE_ID,
        "sites": node_sites(),
        "is_up_to_date": is_up_to_date,
        "forms": {"open": OpenAccountForm(), "transfer": TransferForm(initial=two_accounts)} | submitted,
        "accounts": accounts,
        "transfers": Transfer.objects.select_related("source", "target").order_by("-number")[:20],
        "transfer_count": Transfer.objects.count(),
    }
    return render(request, "bank/front.html", context)


def _catch_up() -> bool:
    """Wait briefly until this node has every committed change, and return whether it does."""
    try:
        with linearizable(timeout=CATCH_UP_TIMEOUT):
            return True
    except ReadNotConfirmed:
        return False


def _submit(request: HttpRequest, form: CommandForm) -> bool:
    """Propose the form's command, and tell the visitor the outcome. Return whether it has taken effect."""
    try:
        if form.is_valid():
            messages.success(request, form.propose())
            return True
    # Even if this attempt did nothing, an earlier one with the same key may still take effect.
    except Overloaded:
        messages.warning(request, UNCONFIRMED.format("the cluster is still busy with earlier changes"))
    except OutcomeUnknown, RetryableError:
        messages.warning(request, UNCONFIRMED.format("most nodes have not answered"))
    except IdempotencyKeyReused:
        form.add_error("key", "This form has already made another change. Send it again to make this one as well.")
    except ValidationError as error:
        form.add_error(None, error)
    except RaftlogError as error:
        form.add_error(None, f"The cluster refused it: {error}")
    if form.errors:
        reasons = " ".join(str(reason) for errors in form.errors.values() for reason in errors)
        messages.error(request, f"{form.not_done}. {reasons}")
    if form.has_error("key"):
        form.renew_key()
    return False
