"""Commands that do nothing but take or return a large value."""

import datetime
import enum
from dataclasses import dataclass
from decimal import Decimal
from secrets import token_hex

from raftlog import command


class Kind(enum.Enum):
    CHARGE = 1
    REFUND = 2


@dataclass
class Line:
    name: str
    number: int
    price: Decimal
    kind: Kind
    day: datetime.date


def make_lines(count: int) -> list[Line]:
    day = datetime.date(2026, 1, 1)
    return [Line(f"line {number}", number, Decimal(number) / 4, Kind.CHARGE, day) for number in range(count)]


@command(time_limit=600)
def take_lines(lines: list[Line]) -> int:
    return len(lines)


@command(time_limit=600)
def give_lines(count: int) -> list[Line]:
    return make_lines(count)


def make_accounts(count: int) -> list[dict[str, str]]:
    return [{"name": f"user {number}", "password": f"{number:020}"} for number in range(count)]


@command(time_limit=600)
def open_accounts(accounts: list[dict[str, str]], as_json: str) -> list[dict[str, str]]:
    return accounts


@command(time_limit=600)
def make_links(count: int) -> list[dict[str, str]]:
    return [{"link": f"https://example.org/{number:020}", "token": token_hex(16)} for number in range(count)]
