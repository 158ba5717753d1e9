"""Divides the process's file descriptors, so that the public can never take those that the log and the members need."""

import contextlib
import resource
from typing import Final

WANTED: Final = 65_536  # as in the unit that `raft deploy` writes
RESERVED: Final = 192  # for the log, the database, local clients, members and their handshakes
# One for a new connection, two for an idle one (its socket and its body), and six for one that the site is serving,
# which also has a database connection.
FOR_ONE_OF_EACH_KIND: Final = 9
MIN_CONNECTIONS: Final = 8


def raise_descriptor_limit() -> None:
    """Raise the soft limit, which is often 1024, as far as the hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = WANTED if hard == resource.RLIM_INFINITY else min(WANTED, hard)
    if 0 <= soft < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def affordable_connections(wanted: int) -> int:
    """Return how many connections of one of the three kinds this process can have, up to `wanted`."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY:
        return wanted
    return min(wanted, max(MIN_CONNECTIONS, (limit - RESERVED) // FOR_ONE_OF_EACH_KIND))
