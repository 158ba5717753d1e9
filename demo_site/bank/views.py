"""A single page that shows this node's data, with forms that propose commands."""

import math

from django.conf import settings
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render

from demo_site.bank.forms import OpenAccountForm, TransferForm
from demo_site.bank.models import Account, Transfer
from raftlog import max_staleness
from raftlog.conf import load_settings
from raftlog.exceptions import OutcomeUnknown, Overloaded, RaftlogError
from raftlog.exceptions.proposals import NoLeader

FORMS: dict[str, type[OpenAccountForm | TransferForm]] = {"open": OpenAccountForm, "transfer": TransferForm}
UNKNOWN = (
    "Your change has not been confirmed yet, because most nodes have not answered. It may still take effect, "
    "so reload this page and check before you repeat it."
)


@max_staleness(math.inf)  # the page shows this node's own copy, even while it is cut off
def front(request: HttpRequest) -> HttpResponse:
    """GET shows the bank as this node sees it. POST proposes a command, and shows a refused form again."""
    submitted = {}
    if (action := request.POST.get("action", "")) in FORMS:
        form = FORMS[action](request.POST)
        if _submit(request, form):
            return redirect("front")
        reasons = " ".join(str(reason) for errors in form.errors.values() for reason in errors)
        messages.error(request, f"{form.not_done}. {reasons}")
        submitted[action] = form
    accounts = list(Account.objects.all())
    two_accounts = dict(zip(["source", "target"], accounts, strict=False))
    members = load_settings().members
    context = {
        "node_id": settings.NODE_ID,
        "member_sites": {node_id: f"http{address.removeprefix('ws')}/" for node_id, address in members.items()},
        "forms": {"open": OpenAccountForm(), "transfer": TransferForm(initial=two_accounts)} | submitted,
        "accounts": accounts,
        "transfers": Transfer.objects.select_related("source", "target").order_by("-number")[:20],
        "transfer_count": Transfer.objects.count(),
    }
    return render(request, "bank/front.html", context)


def _submit(request: HttpRequest, form: OpenAccountForm | TransferForm) -> bool:
    """Return whether the command may have taken effect. If not, the form's errors say why."""
    if not form.is_valid():
        return False
    try:
        messages.success(request, form.propose())
    except OutcomeUnknown:
        messages.warning(request, UNKNOWN)
    except ValidationError as error:
        form.add_error(None, error)
    except NoLeader:
        form.add_error(None, "Most nodes are down, or this node cannot reach them. Try again when they are back.")
    except Overloaded:
        form.add_error(None, "The cluster is still busy with earlier changes. Try again in a moment.")
    except RaftlogError as error:
        form.add_error(None, f"The cluster refused it: {error}")
    return not form.errors
