"""Compares the definitions of all objects between PostgreSQL hosts (rule: same definitions).

An entry verifies only the objects that the entry changes. Another program can change the schema on one server at any
time, so the leader also compares all definitions twice a minute (definition_check.py), and so do `raft check-replicas`
and `raft check-host`.

PostgreSQL could refuse such a change only with an event trigger, which needs a superuser.

A difference is only reported. The host continues to serve, because an index or a privilege that an administrator has
added may do no harm. An entry that the host cannot apply for that reason makes the host fetch a snapshot.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.conf import Settings
from raftlog.operations.ask import connect, in_parallel
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.utils import clock

TIMEOUT: Final = 30.0  # seconds for a node to read its definitions
CONNECT_TIMEOUT: Final = 2.0
CONFIRM_DELAY: Final = 1.0  # seconds until a difference is checked again, because a migration may have been under way
ATTEMPTS: Final = 3
SHOWN: Final = 5  # differences of each host in a sentence

MISSING, EXTRA, DIFFERENT = "missing", "extra", "different"
_PHRASES: Final = {MISSING: "is missing", EXTRA: "exists only there", DIFFERENT: "has another definition"}
_ADVICE: Final = (
    "If another program has changed that server, undo the change there, and make it through Django. Otherwise stop the "
    "node and run `manage.py raft repair --database --from-peers` on {node_id}"
)


class Definitions(msgspec.Struct, frozen=True):
    """The objects of one database."""

    schema_index: int  # the last entry that has changed the node's schema
    major_version: int  # of PostgreSQL
    digests: dict[str, bytes]  # by the name of each object

    @property
    def summary(self) -> bytes:
        encoded = msgspec.msgpack.encode((self.schema_index, self.major_version, sorted(self.digests.items())))
        return blake2b(encoded, digest_size=16).digest()


class GetDefinitions(NodeRequest[Definitions | None], frozen=True, tag="definitions"):
    unless: bytes = b""  # if the node's definitions have this summary, the answer is None


# (node ID, request) -> that node's answer. Raises RaftlogError, OSError.
type FetchDefinitions = Callable[[str, GetDefinitions], Definitions | None]


class DefinitionDifference(NamedTuple):
    node: str
    object: str  # such as "column public.shop_order.total"
    how: str  # MISSING, EXTRA or DIFFERENT


class DefinitionReport(NamedTuple):
    compared: list[str]  # the nodes that have answered, and had applied the same schema entries
    differences: list[DefinitionDifference]

    def sentences(self) -> dict[str, str]:
        """Return a sentence, with the fix, for each node that differs."""
        by_node: dict[str, list[str]] = {}
        for node_id, name, how in self.differences:
            by_node.setdefault(node_id, []).append(f"{name} {_PHRASES[how]}")
        sentences = {}
        for node_id, phrases in by_node.items():
            more = f"; and {len(phrases) - SHOWN:,} more" if len(phrases) > SHOWN else ""
            listed = "; ".join(phrases[:SHOWN]) + more
            advice = _ADVICE.format(node_id=node_id)
            sentences[node_id] = f"the definitions on {node_id} differ from the other hosts': {listed}. {advice}"
        return sentences


def compare_definitions(fetch: FetchDefinitions, node_ids: Sequence[str]) -> DefinitionReport:
    """Return the differences that two comparisons in a row have found. In a tie, the earlier node counts as right."""
    report, earlier = DefinitionReport([], []), None
    for attempt in range(ATTEMPTS):
        if attempt:
            clock.sleep(CONFIRM_DELAY)
        found = _fetch_all(fetch, node_ids)
        latest = max((each.schema_index for each in found.values()), default=0)
        current = {node_id: each for node_id, each in found.items() if each.schema_index == latest}
        differences = list(_differences(current))
        report = DefinitionReport(sorted(current), [each for each in differences if each in (earlier or ())])
        if len(current) == len(found) and report.differences == differences:
            break
        earlier = set(differences)
    return report


def compare_members(settings: Settings, addresses: Mapping[str, str]) -> DefinitionReport:
    """Run compare_definitions() from a subcommand, which must open its own connections to the members.

    `addresses` has the addresses of the members' nodes, by node ID.
    """

    def fetch(node_id: str, request: GetDefinitions) -> Definitions | None:
        with closing(connect(settings, addresses[node_id], connect_timeout=CONNECT_TIMEOUT)) as client:
            return client.send(request, TIMEOUT)

    return compare_definitions(fetch, list(addresses))


def _fetch_all(fetch: FetchDefinitions, node_ids: Sequence[str]) -> dict[str, Definitions]:
    """Return the definitions of the nodes that answer, in the same order. Usually only the first has to send them."""
    first = in_parallel(lambda node_id: fetch(node_id, GetDefinitions()), node_ids[:1])
    known = next(iter(first.values()), None)
    request = GetDefinitions(unless=known.summary if known else b"")
    others = in_parallel(lambda node_id: fetch(node_id, request) or known, node_ids[1:])
    return {node_id: each for node_id, each in (first | others).items() if each is not None}


def _differences(found: Mapping[str, Definitions]) -> Iterator[DefinitionDifference]:
    names = {name for each in found.values() for name in each.digests}
    # A table's name is shorter than the names of its parts, so the likely cause comes first.
    for name in sorted(names, key=lambda name: (len(name), name)):
        owners = {node_id: each for node_id, each in found.items() if name in each.digests}
        should_exist = _most_common([node_id in owners for node_id in found])
        for node_id, each in found.items():
            if (node_id in owners) != should_exist:
                yield DefinitionDifference(node_id, name, MISSING if should_exist else EXTRA)
            elif should_exist:
                # Each major version prints definitions in its own way.
                comparable = [other for other in owners.values() if other.major_version == each.major_version]
                if each.digests[name] != _most_common([other.digests[name] for other in comparable]):
                    yield DefinitionDifference(node_id, name, DIFFERENT)


def _most_common(values: list[Any]) -> Any:
    return Counter(values).most_common(1)[0][0]
