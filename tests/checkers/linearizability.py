"""A linearizability checker.

It looks for an order of the operations. In that order, each operation must take effect between its call and its answer.
Each must also answer as the sequential model says.

The method comes from three papers:

- J. M. Wing and C. Gong, "Testing and Verifying Concurrent Objects", JPDC 17, 1993. The search places an operation that
  was called before any other pending one returned. If that leads nowhere, the search goes back and tries another.
- G. Lowe, "Testing for linearizability", Concurrency and Computation 29(4), 2017. A configuration is the set of placed
  operations and the state. The search never visits a configuration twice.
- A. Horn and D. Kroening, "Faster linearizability checking via P-compositionality", FORTE 2015. Operations on different
  keys are checked apart, if they cannot influence each other. Calls and returns are a doubly linked list.

Two rules make the search shorter:

- An operation that fits and changes no state, such as a read, is placed at once and stays there. Any order that has it
  later also works with it here. That is not so for a write of the present value, which may have to follow another.
- An operation with an unknown outcome may take effect at any time after its call, or never. It is tried last, and only
  if it changes the state. Of two configurations that are otherwise equal, only the one with fewer of them counts.
"""

import html
from collections import defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from tests.checkers.history import Operation
from tests.checkers.models import Model

MAX_CONFIGURATIONS: Final = 2_000_000
SHOWN: Final = 40  # placed operations in the text of a counterexample


@dataclass(slots=True)
class Counterexample:
    """The longest order that was found, and the operation that fits nowhere after it."""

    partition: Hashable
    operations: list[Operation]
    placed: list[Operation]
    states: list[Any]  # states[i] is the state after placed[i]
    failed: Operation
    tried: list[Operation]  # other operations that were pending then; none of them helps

    def text(self) -> str:
        return counterexample_text(self)

    def html(self) -> str:
        """A timeline as a page of HTML that needs no other files."""
        return counterexample_html(self)


@dataclass(slots=True)
class CheckResult:
    """Result of check(). `undecided` names partitions whose search has reached the limit."""

    is_linearizable: bool
    operations: int
    partitions: int
    configurations: int
    counterexample: Counterexample | None = None
    undecided: list[Hashable] = field(default_factory=list)


def check(history: Iterable[Operation], model: Model, max_configurations: int = MAX_CONFIGURATIONS) -> CheckResult:
    """Check a history against a model.

    Args:
        history: operations of all clients, in any order. Operations with equal times count as concurrent.
        max_configurations: the search of a partition stops after so many. The result then has the partition in
            `undecided`, and `is_linearizable` is False.
    """
    parts: dict[Hashable, list[Operation]] = defaultdict(list)
    total = 0
    for operation in history:
        total += 1
        parts[model.partition(operation)].append(operation)
    result = CheckResult(True, total, len(parts), 0)
    for partition, operations in parts.items():
        search = _Search(operations, model, max_configurations)
        outcome = search.run()
        result.configurations += search.configurations
        if outcome is None:
            result.undecided.append(partition)
            result.is_linearizable = False
        elif not outcome:
            result.is_linearizable = False
            result.counterexample = search.counterexample(partition)
            break
    return result


class _Event:
    """A call or a return of an operation that is not placed yet."""

    __slots__ = ("bit", "match", "next", "operation", "position", "previous")

    def __init__(self, operation: Operation, bit: int, position: int) -> None:
        self.operation = operation
        self.bit = bit
        self.position = position
        self.match = self  # of a call: its return
        self.previous = self
        self.next = self


# An event of an answered operation (None where it has no answer), its bit, the operation, the state after it.
Candidate = tuple[_Event | None, int, Operation, Any]


def _answered_last(candidate: Candidate) -> int:
    event = candidate[0]
    assert event is not None
    return -event.match.position


def _unlink(event: _Event) -> None:
    event.previous.next = event.next
    event.next.previous = event.previous


def _relink(event: _Event) -> None:
    event.previous.next = event
    event.next.previous = event


class _Search:
    """One partition's depth-first search. `known` operations have answers, `unknown` ones have none."""

    def __init__(self, operations: list[Operation], model: Model, limit: int) -> None:
        self.model = model
        self.limit = limit
        self.configurations = 0  # tried so far
        self.operations = sorted(operations, key=lambda operation: operation.invoked_at)
        known = [operation for operation in self.operations if not operation.is_unknown]
        self.remaining = len(known)  # operations with answers that are not placed yet
        self.head = _Event(Operation("", ""), 0, -1)
        self.unknown: list[tuple[int, int, Operation]] = []  # (position of the call, bit, operation)
        self._build(known)
        # (placed operations with answers, state) -> smallest sets of placed operations without answers
        self.known_configurations: dict[tuple[int, Hashable], list[int]] = {}
        # The present order: its last state, and the sets of its operations. A set has a bit for each operation.
        self.state: Any = None
        self.placed_known = self.placed_unknown = 0
        # Each placed operation, with the state and both sets of placed operations before it.
        self.path: list[tuple[_Event | None, Operation, Any, int, int]] = []
        # The dead end that was furthest in time, for counterexample(). Changes: _remember(). -1: there was none.
        self.best_position = -1
        self.best: list[Operation] = []
        self.best_states: list[Any] = []
        self.best_failed: Operation | None = None
        self.best_tried: list[Operation] = []

    def _build(self, known: list[Operation]) -> None:
        moments: list[tuple[float, bool, int, Operation]] = []
        for number, operation in enumerate(known):
            moments.append((operation.invoked_at, False, number, operation))
            moments.append((operation.returned_at, True, number, operation))
        for number, operation in enumerate(self.operations):
            if operation.is_unknown and not self.model.is_read(operation):
                moments.append((operation.invoked_at, False, -number - 1, operation))
        moments.sort(key=lambda moment: moment[:3])
        calls: dict[int, _Event] = {}
        last = self.head
        for position, (_, is_return, number, operation) in enumerate(moments):
            if number < 0:
                self.unknown.append((position, 1 << len(self.unknown), operation))
                continue
            event = _Event(operation, 0 if is_return else 1 << number, position)
            if is_return:
                calls[number].match = event
            else:
                calls[number] = event
            event.previous, last.next = last, event
            last = event
        last.next = self.head
        self.head.previous = last

    def run(self) -> bool | None:
        """True if an order was found, False if there is none, None if the search has reached its limit."""
        self.state = self.model.init()
        stack = [self._candidates()]
        while self.remaining:
            if self.configurations > self.limit:
                return None
            if self._place_one(stack[-1]):
                stack.append(self._candidates() if self.remaining else [])
                continue
            self._remember()
            stack.pop()
            if not self.path:
                return False
            self._backtrack()
        return True

    def _place_one(self, candidates: list[Candidate]) -> bool:
        """Place the next candidate that leads to a new configuration. Returns False if there is none."""
        state = self.state
        while candidates:
            event, bit, operation, after = candidates.pop()
            known, unknown = self.placed_known, self.placed_unknown
            if event is None:
                unknown |= bit
            else:
                known |= bit
            if self._is_known(known, unknown, after):
                continue
            self.path.append((event, operation, state, self.placed_known, self.placed_unknown))
            if event is not None:
                _unlink(event)
                _unlink(event.match)
                self.remaining -= 1
            self.state, self.placed_known, self.placed_unknown = after, known, unknown
            return True
        return False

    def _backtrack(self) -> None:
        event, _, self.state, self.placed_known, self.placed_unknown = self.path.pop()
        if event is not None:
            _relink(event.match)
            _relink(event)
            self.remaining += 1

    def _candidates(self) -> list[Candidate]:
        """Operations that may come next: those called before the first return. The best choice is the last item."""
        step, state = self.model.step, self.state
        found: list[Candidate] = []
        event = self.head.next
        while event.bit:
            ok, after = step(state, event.operation)
            if ok:
                if self.model.is_read(event.operation):
                    return [(event, event.bit, event.operation, after)]  # no alternative: see the module's docstring
                found.append((event, event.bit, event.operation, after))
            event = event.next
        found.sort(key=_answered_last)
        candidates = self._unanswered(event.position)
        candidates.extend(found)
        return candidates

    def _unanswered(self, limit: int) -> list[Candidate]:
        candidates: list[Candidate] = []
        tried = set()
        for position, bit, operation in self.unknown:
            if position > limit:
                break
            if not self.placed_unknown & bit:
                # Of several equal operations without answers, only the earliest is tried.
                question = (operation.action, operation.argument, operation.key)
                _, after = self.model.step(self.state, operation)
                if question not in tried and after != self.state:
                    tried.add(question)
                    candidates.append((None, bit, operation, after))
        return candidates

    def _is_known(self, known: int, unknown: int, state: Hashable) -> bool:
        key = (known, state)
        minimal = self.known_configurations.get(key)
        if minimal is None:
            self.known_configurations[key] = [unknown]
        else:
            if any(used & unknown == used for used in minimal):
                return True
            minimal[:] = [used for used in minimal if used & unknown != unknown]
            minimal.append(unknown)
        self.configurations += 1
        return False

    def _remember(self) -> None:
        """At a dead end, keep this order if it reaches further in time than the best one so far."""
        first_return = self.head.next
        while first_return.bit:
            first_return = first_return.next
        if first_return.position > self.best_position:
            self.best_position = first_return.position
            self.best_failed = first_return.operation
            self.best = [step[1] for step in self.path]
            self.best_states = [step[2] for step in self.path[1:]] + [self.state][: len(self.path)]
            self.best_tried = self._pending()

    def _pending(self) -> list[Operation]:
        pending: list[Operation] = []
        event = self.head.next
        while event.bit:
            pending.append(event.operation)
            event = event.next
        unknown = [
            o for position, bit, o in self.unknown if position < event.position and not self.placed_unknown & bit
        ]
        return pending + unknown

    def counterexample(self, partition: Hashable) -> Counterexample:
        """The counterexample, after run() has returned False."""
        failed = self.best_failed
        assert failed is not None
        relevant = [operation for operation in self.operations if operation.invoked_at <= failed.returned_at]
        return Counterexample(partition, relevant, self.best, self.best_states, failed, self.best_tried)


# The counterexample, for people


def counterexample_text(found: Counterexample) -> str:
    """The end of the longest order, and the operation that cannot follow it."""
    lines = ["not linearizable" + ("" if found.partition is None else f": key {found.partition!r}")]
    skipped = max(0, len(found.placed) - SHOWN)
    if skipped:
        lines.append(f"  … {skipped} operations placed before, which lead to {found.states[skipped - 1]!r}")
    for number in range(skipped, len(found.placed)):
        lines.append(f"  {number + 1:>5}. {_moment(found.placed[number])}   then: {found.states[number]!r}")
    state = repr(found.states[-1]) if found.states else "the first state"
    lines.append(f"  in {state} this cannot be placed any more:")
    lines.append(f"         {_moment(found.failed)}")
    others = [operation for operation in found.tried if operation is not found.failed]
    if others:
        lines.append("  other operations were pending, and none of them makes it fit:")
        lines.extend(f"         {_moment(operation)}" for operation in others[:SHOWN])
    return "\n".join(lines)


def _moment(operation: Operation) -> str:
    end = "never answered" if operation.is_unknown else f"{operation.returned_at:.6f}"
    return f"[{operation.invoked_at:.6f}, {end}] {operation}"


_STYLE: Final = """
body{font:13px system-ui,sans-serif;margin:1.5em;color:#222}h1{font-size:16px}
.row{position:relative;height:26px;border-top:1px solid #eee}.name{position:absolute;left:0;width:9em;line-height:26px}
.lane{position:absolute;left:9em;right:0;top:0;bottom:0}
.op{position:absolute;top:3px;height:20px;line-height:20px;box-sizing:border-box;overflow:hidden;white-space:nowrap;
padding:0 3px;border:1px solid #5a8;background:#e4f5ec;border-radius:3px;font-size:11px}
.op.open{border-right:3px dotted #888;background:#f2f2f2;border-color:#999}
.op.failed{border:2px solid #c00;background:#fdd;z-index:2}
.op.pending{border-color:#c90;background:#fff3d0}
.op:hover{overflow:visible;z-index:3;min-width:max-content}pre{background:#f7f7f7;padding:1em;overflow:auto}
""".strip()

_LEGEND: Final = (
    "Numbers: the longest order that holds. Red: fits nowhere after it. Yellow: pending then, tried too. "
    "Dotted: never answered. Time runs to the right, one step for each call or answer."
)


def counterexample_html(found: Counterexample) -> str:
    """A timeline with a lane for each client. The legend on the page explains numbers and colours."""
    shown = set(map(id, found.placed[-SHOWN:])) | {id(found.failed)} | set(map(id, found.tried))
    operations = [operation for operation in found.operations if id(operation) in shown]
    position = _positions(operations)
    width = max(position.values(), default=1) + 1
    order = {id(operation): number for number, operation in enumerate(found.placed, 1)}
    tried = set(map(id, found.tried))
    lanes: dict[str, list[str]] = {}
    for operation in operations:
        left = position[(id(operation), 0)] / width * 100
        right = position.get((id(operation), 1), width) / width * 100
        kind = "op"
        if operation is found.failed:
            kind += " failed"
        elif operation.is_unknown:
            kind += " open"
        elif id(operation) in tried:
            kind += " pending"
        number = f"{order[id(operation)]}: " if id(operation) in order else ""
        label = html.escape(f"{number}{str(operation).partition(': ')[2]}")
        title = html.escape(_moment(operation))
        lanes.setdefault(operation.client, []).append(
            f'<div class="{kind}" style="left:{left:.2f}%;width:{right - left:.2f}%" title="{title}">{label}</div>'
        )
    rows = "".join(
        f'<div class="row"><div class="name">{html.escape(client)}</div><div class="lane">{"".join(bars)}</div></div>\n'
        for client, bars in sorted(lanes.items())
    )
    heading = "Not linearizable" + ("" if found.partition is None else f": key {html.escape(repr(found.partition))}")
    return (
        f'<!doctype html><html lang="en"><head><meta charset="utf-8"><title>{heading}</title>'
        f"<style>{_STYLE}</style></head>\n<body><h1>{heading}</h1><p>{_LEGEND}</p>\n{rows}"
        f"<pre>{html.escape(counterexample_text(found))}</pre></body></html>\n"
    )


def _positions(operations: list[Operation]) -> dict[tuple[int, int], int]:
    """Places of calls (…, 0) and answers (…, 1) on the timeline. They are evenly spaced, so that all stay readable."""
    moments: list[tuple[float, int, int]] = []
    for operation in operations:
        moments.append((operation.invoked_at, 0, id(operation)))
        if not operation.is_unknown:
            moments.append((operation.returned_at, 1, id(operation)))
    moments.sort(key=lambda moment: moment[:2])
    return {(identity, kind): number for number, (_, kind, identity) in enumerate(moments)}
