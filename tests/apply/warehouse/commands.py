"""Commands that succeed, fail, and misbehave."""

from django.db import IntegrityError, connection, transaction
from django.db.models import F
from django.utils import timezone

from raftlog import command
from tests.apply.warehouse.models import Item, Order, Shelf


class OutOfStock(Exception):
    """The warehouse has fewer items than the order needs."""


@command
def add_item(*, name: str, stock: int = 0) -> int:
    return Item.objects.create(name=name, stock=stock).pk


@command(raises=[OutOfStock])
def take(*, name: str, quantity: int) -> int:
    item = Item.objects.get(name=name)
    if item.stock < quantity:
        raise OutOfStock(f"{item.stock} left")
    Item.objects.filter(pk=item.pk).update(stock=F("stock") - quantity)
    return item.stock - quantity


@command
def take_blindly(*, name: str, quantity: int) -> int:
    return Item.objects.filter(name=name).update(stock=F("stock") - quantity)


@command
def add_row(*, table: str, row: dict) -> None:
    """Insert the row, even if it breaks a foreign key."""
    {"item": Item, "order": Order, "shelf": Shelf}[table].objects.create(**row)


@command
def order(*, item_id: int, quantity: int) -> int:
    return Order.objects.create(item_id=item_id, quantity=quantity, made_at=timezone.now()).pk


@command
def swallow(*, name: str) -> str:
    """Catches an error without an atomic() of its own: its changes are not whole."""
    try:
        Item.objects.create(name=name)
    except IntegrityError:
        return "swallowed"
    return "created"


@command
def get_or_add(*, name: str) -> bool:
    """Catches an error inside an atomic() of its own."""
    try:
        with transaction.atomic():
            Item.objects.create(name=name)
    except IntegrityError:
        return False
    return True


@command
def fail(*, kind: str, text: str = "as told") -> None:
    Item.objects.create(name="left behind")
    raise {"value": ValueError, "memory": MemoryError, "os": OSError, "key": KeyError, "exit": SystemExit}[kind](text)


@command
def return_object():
    return Item.objects.create(name="a model is not a value")


@command
def return_much(*, size: int) -> str:
    return "x" * size


@command
def run_sql(*, sql: str):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone() if cursor.description else None


@command
def add_item_as(*, role: str) -> list:
    """Returns the auto-increment key, and PostgreSQL's role after a rollback to a savepoint."""
    run_sql(sql=f"SET LOCAL ROLE {role}")
    key = Item.objects.create(name=role).pk
    get_or_add(name=role)
    (found,) = run_sql(sql="SELECT current_user")
    run_sql(sql="RESET ROLE")
    return [key, found]
