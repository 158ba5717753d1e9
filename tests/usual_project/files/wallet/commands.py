from raftlog import command
from wallet.models import Wallet


class Overdrawn(Exception):
    pass


@command(raises=[Overdrawn])
def book(owner: str, amount: int) -> int:
    wallet, _ = Wallet.objects.select_for_update().get_or_create(owner=owner)
    wallet.balance += amount
    if wallet.balance < 0:
        raise Overdrawn(owner)
    wallet.save()
    return wallet.balance


@command
def share(owner: str, people: int) -> int:
    return Wallet.objects.get(owner=owner).balance // people
