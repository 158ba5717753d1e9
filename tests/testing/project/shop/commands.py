from raftlog import command
from shop.models import Item


@command
def rename(*, name: str) -> int:
    return Item.objects.update(name=name)
