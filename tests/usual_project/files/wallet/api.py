from django.db import transaction
from django.http import HttpResponse
from ninja import NinjaAPI
from ninja.errors import HttpError

from wallet.commands import Overdrawn, book
from wallet.models import Wallet

api = NinjaAPI()


@api.post("/wallets/{owner}")
def change_balance(request, owner: str, amount: int):
    try:
        return book.propose(owner, amount)
    except Overdrawn:
        raise HttpError(409, "overdrawn") from None


@api.get("/wallets/{owner}")
def balance(request, owner: str):
    return Wallet.objects.get(owner=owner).balance


@api.get("/page")
def page(request):
    """A page for the debug toolbar, with a command, an ordinary write and a query."""
    book.propose("visitors", 1)
    with transaction.atomic(using="replicated"):
        Wallet.objects.filter(owner="visitors").update(balance=0)
    return HttpResponse(f"<html><body>{Wallet.objects.count()} wallets</body></html>")
