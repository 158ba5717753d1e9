"""Checks a history of transactions: is there a serial order that explains all their reads and writes?

A history is a list of transactions with the values that they read and wrote. The checker must know which version of a
row followed which. So every written value is unique, and a transaction reads a row before it writes it. Where that is
not so, the caller gives `version_order`.

The history becomes a graph. An edge from A to B says that A must come before B:

- ww: A wrote a version, and B wrote the next one.
- wr: A wrote a version, and B read it.
- rw: A read a version, and B wrote the next one.
- rt: A had ended before B began, and B promises to see that.

There is a serial order if and only if the graph has no cycle. Cycles have the names G0, G1c, G-single and G2, and wrong
reads are G1a and G1b. The names come from Adya, "Generalized Isolation Level Definitions", 2000, and Elle, VLDB 2020.
"""

import enum
import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, NamedTuple

MAX_STARTS: Final = 200  # transactions from which a shorter cycle is looked for
MAX_CYCLES: Final = 5
_DEPENDENCIES: Final = frozenset({"ww", "wr"})


class Edge(NamedTuple):
    """`source` must come before `target`. `words` say why, after its name: "read x = 1, which T2 replaced"."""

    source: int
    target: int
    kind: str
    words: str
    key: str = ""


@dataclass(frozen=True)
class Cycle:
    kind: str
    edges: tuple[Edge, ...]  # each `source` is a transaction that must come before the next one
    names: Sequence[str]

    def text(self) -> str:
        count = len(self.edges)
        lines = [f"no serial order explains these {count} transactions:"]
        for position, edge in enumerate(self.edges):
            following = self.names[self.edges[(position + 1) % count].source]
            words = f"had ended before {following} began" if edge.kind == "rt" else edge.words
            lines.append(f"  [{edge.kind}] {self.names[edge.source]} {words}")
        return "\n".join(lines)


class Graph:
    """The order that the history demands. Nodes up to len(names) - 1 are transactions, later ones are moments."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._count = len(names)  # of nodes; new_moment() adds one
        # Source -> target -> kind -> the first edge that was added between them.
        self._edges: dict[int, dict[int, dict[str, Edge]]] = defaultdict(dict)
        self.edge_count = 0

    def new_moment(self) -> int:
        self._count += 1
        return self._count - 1

    def add(self, edge: Edge) -> None:
        kinds = self._edges[edge.source].setdefault(edge.target, {})
        if edge.kind not in kinds:
            kinds[edge.kind] = edge
            self.edge_count += 1

    def cycles(self) -> list[Cycle]:
        """Some cycles, each of the worst kind that it has. No transaction is in two of them.

        Cycles that need real time are only looked for if there are no others.
        """
        found: list[Cycle] = []
        for time in (frozenset[str](), frozenset({"rt"})):
            core = self._core(range(self._count), _DEPENDENCIES | {"rw"} | time)
            while core and len(found) < MAX_CYCLES:
                cycle = self._worst(core, time)
                found.append(cycle)
                core = self._core(core.difference(edge.source for edge in cycle.edges), _DEPENDENCIES | {"rw"} | time)
            if found:
                break
        return found

    def _core(self, nodes: Iterable[int], kinds: frozenset[str]) -> frozenset[int]:
        """The nodes that may be on a cycle: repeatedly removes nodes without a predecessor or a successor."""
        core = set(nodes)
        entering = dict.fromkeys(core, 0)
        leaving = dict.fromkeys(core, 0)
        into: dict[int, list[int]] = defaultdict(list)
        out: dict[int, list[int]] = {}
        for node in core:
            out[node] = [edge.target for edge in self._out(node, core, kinds)]
            leaving[node] = len(out[node])
            for target in out[node]:
                entering[target] += 1
                into[target].append(node)
        free = [node for node in core if not entering[node] or not leaving[node]]
        while free:
            node = free.pop()
            if node in core:
                core.remove(node)
                for counts, neighbours in ((entering, out[node]), (leaving, into[node])):
                    for neighbour in neighbours:
                        counts[neighbour] -= 1
                        if not counts[neighbour]:
                            free.append(neighbour)
        return frozenset(core)

    def _worst(self, core: frozenset[int], time: frozenset[str]) -> Cycle:
        suffix = "-realtime" if time else ""
        for kind, kinds in (("G0", frozenset({"ww"}) | time), ("G1c", _DEPENDENCIES | time)):
            if path := self._shortest_cycle(core, kinds):
                return self._cycle(kind + suffix, path)
        if path := self._single(core, _DEPENDENCIES | time):
            return self._cycle("G-single" + suffix, path)
        path = self._shortest_cycle(core, _DEPENDENCIES | time | {"rw"})
        is_lost = len(path) == 2 and path[0].key == path[1].key
        return self._cycle("lost update" if is_lost else "G2" + suffix, path)

    def _cycle(self, kind: str, path: list[Edge]) -> Cycle:
        first = next(n for n, edge in enumerate(path) if edge.source < len(self._names))
        turned = path[first:] + path[:first]
        return Cycle(kind, tuple(edge for edge in turned if edge.source < len(self._names)), self._names)

    def _single(self, core: frozenset[int], kinds: frozenset[str]) -> list[Edge]:
        """The shortest cycle with exactly one anti-dependency."""
        best: list[Edge] = []
        for source in core:
            for edge in self._out(source, core, frozenset({"rw"})):
                if path := self._path(edge.target, source, core, kinds, shorter_than=len(best) - 1 if best else 0):
                    best = [edge, *path]
            if len(best) == 2:
                break
        return best

    def _shortest_cycle(self, core: frozenset[int], kinds: frozenset[str]) -> list[Edge]:
        best: list[Edge] = []
        core = self._core(core, kinds)  # only there can a cycle of these kinds be
        for starts, node in enumerate(sorted(core)):
            if len(best) == 2 or (best and starts >= MAX_STARTS):
                break
            if path := self._path(node, node, core, kinds, shorter_than=len(best)):
                best = path
        return best

    def _path(
        self, source: int, target: int, within: AbstractSet[int], kinds: frozenset[str], shorter_than: int = 0
    ) -> list[Edge]:
        """The shortest path of one edge or more. It must have fewer edges than `shorter_than`, unless that is 0.

        Returns [] if there is none.
        """
        came_by: dict[int, Edge] = {}
        reached, length = [source], 0
        while reached and (not shorter_than or length + 1 < shorter_than):
            length += 1
            following: list[int] = []
            for node in reached:
                for edge in self._out(node, within, kinds):
                    if edge.target in came_by:
                        continue
                    came_by[edge.target] = edge
                    if edge.target == target:
                        return self._walk_back(came_by, source, target)
                    following.append(edge.target)
            reached = following
        return []

    def _walk_back(self, came_by: dict[int, Edge], source: int, target: int) -> list[Edge]:
        path = [came_by[target]]
        while path[-1].source != source:
            path.append(came_by[path[-1].source])
        return path[::-1]

    def _out(self, node: int, within: AbstractSet[int], kinds: frozenset[str]) -> Iterator[Edge]:
        for target, edges in self._edges.get(node, {}).items():
            if target in within:
                for kind, edge in edges.items():
                    if kind in kinds:
                        yield edge
                        break


INITIAL: Final = None  # the value of a row before its first write
MAX_READS_SHOWN: Final = 10  # anomalies of single reads in a report


class Read(NamedTuple):
    key: str
    value: str | None


class Write(NamedTuple):
    """`value` is written by no other step of the history."""

    key: str
    value: str


Step = Read | Write


class Status(enum.Enum):
    COMMITTED = "committed"
    ABORTED = "aborted"  # certainly without effect
    UNKNOWN = "unknown"  # counts as committed if another transaction has read from it


@dataclass(frozen=True, slots=True)
class Transaction:
    """One transaction of the history.

    Moments are seconds on one clock that all clients share. `ended_at` is infinite if the client got no answer.
    A `strict` transaction sees all transactions that ended before it began. Others see only those of the same `place`.
    """

    name: str
    steps: Sequence[Step]
    status: Status = Status.COMMITTED
    began_at: float = -math.inf
    ended_at: float = math.inf
    strict: bool = True
    place: str = ""


@dataclass(frozen=True, slots=True)
class Anomaly:
    """`kind` is Adya's name for it. `text` says why no serial order explains these transactions."""

    kind: str
    text: str
    transactions: tuple[str, ...] = ()


@dataclass
class CheckResult:
    transactions: int = 0
    edges: int = 0
    anomalies: list[Anomaly] = field(default_factory=list)

    def problems(self) -> list[str]:
        return [f"{anomaly.kind}: {anomaly.text}" for anomaly in self.anomalies]


class _Version(NamedTuple):
    writer: int
    is_final: bool  # the transaction's last write of the key


class _Access(NamedTuple):
    """The access of one transaction to one key: the values that it read before its first write, and its last write."""

    reads: list[str | None]
    last_write: str | None


def check(transactions: Iterable[Transaction], version_order: Mapping[str, Sequence[str]] | None = None) -> CheckResult:
    """Check a history.

    Args:
        transactions: all transactions of the history.
        version_order: key -> its values in order. It is needed for keys that transactions write without a read.

    Raises ValueError where two steps write the same value.
    """
    return _Check(list(transactions), version_order or {}).run()


class _Check:
    """The check of one history. run() fills the result. `_versions` has each written value, by key and value."""

    def __init__(self, transactions: list[Transaction], version_order: Mapping[str, Sequence[str]]) -> None:
        self._all = transactions
        self._version_order = version_order
        self._result = CheckResult()
        self._versions: dict[tuple[str, str], _Version] = {}
        for number, transaction in enumerate(transactions):
            self._take_writes(number, transaction)

    def _take_writes(self, number: int, transaction: Transaction) -> None:
        last: dict[str, str] = {}
        for step in transaction.steps:
            if isinstance(step, Write):
                if (step.key, step.value) in self._versions:
                    other = self._all[self._versions[step.key, step.value].writer].name
                    raise ValueError(
                        f"{other} and {transaction.name} both write {step.value!r} to {step.key}: use unique values"
                    )
                self._versions[step.key, step.value] = _Version(number, is_final=False)
                last[step.key] = step.value
        for key, value in last.items():
            self._versions[key, value] = _Version(number, is_final=True)

    def run(self) -> CheckResult:
        included = self._included()
        accesses = {number: self._accesses(self._all[number]) for number in included}
        graph = Graph([self._all[number].name for number in range(len(self._all))])
        self._reads_from(graph, accesses)
        self._version_edges(graph, accesses)
        add_real_time(graph, [(number, self._all[number]) for number in sorted(included)])
        self._result.transactions = len(included)
        self._result.edges = graph.edge_count
        for cycle in graph.cycles():
            names = tuple(self._all[edge.source].name for edge in cycle.edges)
            self._result.anomalies.append(Anomaly(cycle.kind, cycle.text(), names))
        return self._result

    def _included(self) -> set[int]:
        """Transactions that took effect: they committed, or another one that took effect has read from them."""
        included = {n for n, transaction in enumerate(self._all) if transaction.status is Status.COMMITTED}
        waiting = list(included)
        while waiting:
            for step in self._all[waiting.pop()].steps:
                version = self._versions.get((step.key, step.value or ""))
                if version is None or version.writer in included:
                    continue
                if self._all[version.writer].status is Status.UNKNOWN:
                    included.add(version.writer)
                    waiting.append(version.writer)
        return included

    def _accesses(self, transaction: Transaction) -> dict[str, _Access]:
        found: dict[str, _Access] = {}
        for step in transaction.steps:
            access = found.setdefault(step.key, _Access([], None))
            if isinstance(step, Write):
                found[step.key] = access._replace(last_write=step.value)
            elif access.last_write is None:
                if step.value not in access.reads:
                    access.reads.append(step.value)
            elif step.value != access.last_write:
                text = f"{transaction.name} wrote {step.key} = {access.last_write}, and then read {shown(step.value)}"
                self._add("internal", text, transaction)
        return found

    # Edges

    def _reads_from(self, graph: Graph, accesses: Mapping[int, Mapping[str, _Access]]) -> None:
        for number, by_key in accesses.items():
            for key, access in by_key.items():
                for value in access.reads:
                    if value is not INITIAL:
                        self._read_from(graph, number, key, value)

    def _read_from(self, graph: Graph, reader: int, key: str, value: str) -> None:
        transaction = self._all[reader]
        version = self._versions.get((key, value))
        if version is None:
            self._add("garbage", f"{transaction.name} read {key} = {value}, which nobody wrote", transaction)
            return
        writer = self._all[version.writer]
        if writer.status is Status.ABORTED:
            text = f"{transaction.name} read {key} = {value}, which {writer.name} wrote, which did not commit"
            self._add("G1a", text, transaction, writer)
        elif version.writer == reader:
            self._add("internal", f"{transaction.name} read {key} = {value} before it wrote that itself", transaction)
        elif not version.is_final:
            text = f"{transaction.name} read {key} = {value}, which {writer.name} wrote and then overwrote itself"
            self._add("G1b", text, transaction, writer)
        else:
            words = f"wrote {key} = {value}, which {transaction.name} read"
            graph.add(Edge(version.writer, reader, "wr", words, key))

    def _add(self, kind: str, text: str, *transactions: Transaction) -> None:
        if len(self._result.anomalies) < MAX_READS_SHOWN:
            self._result.anomalies.append(Anomaly(kind, text, tuple(t.name for t in transactions)))

    def _version_edges(self, graph: Graph, accesses: Mapping[int, Mapping[str, _Access]]) -> None:
        readers: dict[tuple[str, str | None], list[int]] = defaultdict(list)
        for number, by_key in accesses.items():
            for key, access in by_key.items():
                for value in access.reads:
                    readers[key, value].append(number)
        for key, value, writer in self._successors(accesses):
            new = accesses[writer][key].last_write
            before = self._versions.get((key, value)) if value is not INITIAL else None
            if before is not None and before.writer != writer and before.writer in accesses:
                words = f"wrote {key} = {value}, which {self._all[writer].name} replaced with {new}"
                graph.add(Edge(before.writer, writer, "ww", words, key))
            for reader in readers[key, value]:
                if reader != writer:
                    words = f"read {key} = {shown(value)}, which {self._all[writer].name} replaced with {new}"
                    graph.add(Edge(reader, writer, "rw", words, key))

    def _successors(self, accesses: Mapping[int, Mapping[str, _Access]]) -> Iterator[tuple[str, str | None, int]]:
        """(key, a version, the transaction that wrote the next version)."""
        for number, by_key in accesses.items():
            for key, access in by_key.items():
                if access.last_write is None or key in self._version_order:
                    continue
                # Where it is not known what a version replaced: it came after the first one, anyway.
                for value in access.reads or [INITIAL]:
                    yield key, value, number
        for key, values in self._version_order.items():
            known = [value for value in values if self._versions[key, value].writer in accesses]
            finals = [value for value in known if self._versions[key, value].is_final]
            for before, after in itertools.pairwise([INITIAL, *finals]):
                assert after is not None
                yield key, before, self._versions[key, after].writer


def shown(value: str | None) -> str:
    return "its first value" if value is INITIAL else value


def add_real_time(graph: Graph, transactions: Sequence[tuple[int, Transaction]]) -> None:
    """Add an edge from each transaction to later ones that promise to see it.

    By way of a chain of moments, so that there are few edges: ended -> moment -> later moment -> begins.
    """
    _add_chain(graph, transactions, [item for item in transactions if item[1].strict])
    for place in {transaction.place for _, transaction in transactions if not transaction.strict}:
        there = [item for item in transactions if item[1].place == place]
        _add_chain(graph, there, [item for item in there if not item[1].strict])


def _add_chain(
    graph: Graph, sources: Sequence[tuple[int, Transaction]], targets: Sequence[tuple[int, Transaction]]
) -> None:
    # At the same moment, who begins comes first: only what ended before that is seen.
    events = sorted(
        [(transaction.began_at, 0, number) for number, transaction in targets]
        + [(transaction.ended_at, 1, number) for number, transaction in sources if transaction.ended_at < math.inf]
    )
    moment = -1
    for _, is_end, number in events:
        if is_end:
            before, moment = moment, graph.new_moment()
            graph.add(Edge(number, moment, "rt", "had ended"))
            if before >= 0:
                graph.add(Edge(before, moment, "rt", ""))
        elif moment >= 0:
            graph.add(Edge(moment, number, "rt", ""))
