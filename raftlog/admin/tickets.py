"""Tickets, which pass an admin view's decision on to the WebSocket of a live page.

The project's AdminSite, its middleware and its permissions all need a request, so the WebSocket cannot ask them. The
page gets a ticket from its own view instead, and another every few seconds. Any host accepts a ticket of any other.
"""

from typing import Final, NamedTuple

from django.core import signing

LIFETIME: Final = 10  # seconds. live.js renews a ticket after three
_SALT: Final = "raftlog.admin.tickets"


class Ticket(NamedTuple):
    page: str  # one of tabs.LIVE
    rights: set[str]  # as rights_of() returns them


def sign(ticket: Ticket) -> str:
    return signing.dumps([ticket.page, sorted(ticket.rights)], salt=_SALT)


def verify(text: str) -> Ticket | None:
    """Return the ticket, or None if it is forged or has expired."""
    try:
        page, rights = signing.loads(text, salt=_SALT, max_age=LIFETIME)
    except signing.BadSignature:
        return None
    return Ticket(page, set(rights))
