"""Collects every member's status into a single cluster report, for `raft status` and the admin."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from functools import partial
from typing import Any, Final, NamedTuple

from raftlog.cluster.dates import dates_of
from raftlog.cluster.diagnosis import SILENT, diagnose, when_all_diverged
from raftlog.cluster.reach import SILENCE, Errors, Probe, cause_of
from raftlog.cluster.survivors import SurvivorError, read_directory
from raftlog.conf import Settings
from raftlog.consensus.configuration import configuration_as_data
from raftlog.exceptions import RaftlogError
from raftlog.program import reword
from raftlog.runtime import clock
from raftlog.storage.data_directory import read_last_end

HAS_LEADER, NO_LEADER, UNREACHABLE = 0, 1, 2
UNKNOWN: Final = "unknown"
WAITERS_SHOWN: Final = 5  # for the write lock; --json lists all
PATIENCE: Final = 0.5  # seconds to wait for the local node's member list before reading its data directory

_SHOWN = (
    "role",
    "current_term",
    "leader_id",
    "commit_index",
    "last_applied",
    "last_index",
    "first_index",
    "healthy",
    "drained",
    "problems",
    "warnings",
    "divergence",
    "disk",
    "snapshots",
    "waiting_proposals",
    "uptime",
    "version",
    "cluster_id",
    "incarnation",
    "database",
    "last_backup",
    "certificate_expiry",
    "feature_version",
    "supported_feature_version",
)

Status = dict[str, Any]
# (address of a member or None for the local node) -> its status. Raises RaftlogError, OSError.
Ask = Callable[[str | None], Status]


class Answer(NamedTuple):
    """A member's status, or None and the error. `address` is where it was queried; "" means the local socket."""

    status: Status | None
    error: str
    address: str = ""
    # (condition name, reason) if this host's node exited on its own.
    last_end: tuple[str, str] | None = None
    reaches: Errors | None = None


NOT_ASKED: Final = Answer(None, "was not asked")


def collect(settings: Settings, ask: Ask, timeout: float = 2.0, probe: Probe | None = None) -> dict[str, Any]:
    """Query all members in parallel threads and return the report as plain data. Blocks; callable from any thread.

    `timeout` is how many seconds `ask` waits for a connection, and again for a response. collect() takes little longer.
    With `probe`, it then finds out which nodes can reach which (reach.py), which can take as long again.
    """
    here, deadline = settings.node_id, clock.monotonic() + 2 * timeout + PATIENCE
    begin, end = partial(_begin, ask), partial(_end, deadline)
    asked = begin(here, None)
    wait([asked], PATIENCE)
    own = asked.result().status if asked.done() else None
    known = own if own and own.get("members") else in_directory(settings)
    answers = {here: asked.result()} if own else {}
    # This host's member list may be stale, so a second round queries members that only the others know about.
    for _ in range(2):
        addresses = _addresses(settings, _newest(answers, known))
        under_way = {
            node_id: [begin(node_id, address) for address in each]
            for node_id, each in addresses.items()
            if node_id not in answers
        }
        answers |= {node_id: _best([end(question) for question in each]) for node_id, each in under_way.items()}
    if end(asked).status is not None:
        answers[here] = end(asked)
    elif last_end := read_last_end(settings.data_dir):
        owner = known.get("node_id", here)  # the settings may belong to another host
        silent = answers.get(owner, Answer(None, "", settings.address))
        answers[owner] = silent._replace(last_end=(last_end.condition, last_end.reason))
    if probe is not None:
        found = probe({node_id: answer.address or None for node_id, answer in answers.items() if answer.status})
        answers = {node_id: answer._replace(reaches=found.get(node_id)) for node_id, answer in answers.items()}
    report = summarize(answers, here, _newest(answers, known), settings.members)
    return report | {"here": here, "health": health(report)}


def in_directory(settings: Settings) -> Status:
    """Return the members recorded in this host's log in the format of a node's status, or {} if there are none."""
    try:
        survivor = read_directory(settings.data_dir)
    except SurvivorError:
        return {}
    configuration = survivor.configuration
    members = {
        node_id: {
            "address": server.address,
            "incarnation": server.incarnation,
            "voter": configuration.is_voter(node_id),
        }
        for node_id, server in configuration.servers.items()
    }
    about = {"node_id": survivor.node_id, "members": members, "configuration": configuration_as_data(configuration)}
    return {**about, "cluster_id": configuration.cluster_id} if members else {}


def _addresses(settings: Settings, known: Status) -> dict[str, list[str]]:
    """Return each member's possible addresses: where it was last found, then from the log, then from the settings."""
    members: dict[str, Any] = {node_id: {} for node_id in settings.members} | (known.get("members") or {})
    hints = {
        node_id: [member.get("found_at"), member.get("address"), settings.members.get(node_id)]
        for node_id, member in members.items()
    }
    return {node_id: list(dict.fromkeys(filter(None, each))) for node_id, each in hints.items()}


def _begin(ask: Ask, node_id: str, address: str | None) -> Future[Answer]:
    """Query in a daemon thread, because name resolution can take half a minute and must not delay process exit."""
    question: Future[Answer] = Future()

    def answer() -> None:
        try:
            question.set_result(_ask(ask, node_id, address))
        except BaseException as error:  # noqa: BLE001  (result() raises it)
            question.set_exception(error)

    threading.Thread(target=answer, name=f"raftlog-asks-{node_id}", daemon=True).start()
    return question


def _end(deadline: float, question: Future[Answer]) -> Answer:
    try:
        return question.result(max(0.0, deadline - clock.monotonic()))
    except TimeoutError:
        return Answer(None, "no answer in time")


def _best(answers: list[Answer]) -> Answer:
    """Pick the best response from a member's several addresses: a status, or else an error that a process caused."""
    return max(answers, key=lambda answer: (answer.status is not None, cause_of(answer.error) not in SILENCE))


def _ask(ask: Ask, node_id: str, address: str | None) -> Answer:
    try:
        status = ask(address)
    except (RaftlogError, OSError) as error:
        text = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
        return Answer(None, text, address or "")
    found = status.get("node_id", node_id)
    if found != node_id:
        return Answer(None, f"another node: {found}", address or "")
    return Answer(status, "", address or "")


def _leader(statuses: Iterable[Status]) -> Status | None:
    """Return the leader with the highest term, because a deposed leader may not know yet that it was deposed."""
    return max((status for status in statuses if status.get("role") == "leader"), key=_term, default=None)


def _newest(answers: dict[str, Answer], known: Status) -> Status:
    """Return the most current member list: the leader's status, or else the one with the highest term, or `known`."""
    statuses = [answer.status for answer in answers.values() if answer.status and answer.status.get("members")]
    return _leader(statuses) or max(statuses, key=_term, default=known)


def _primary(statuses: Iterable[Status]) -> dict[str, Any] | None:
    """Return the primary of the newest epoch that any of these nodes has applied. There is none on SQLite."""
    primaries = [status["primary"] for status in statuses if status.get("primary")]
    return max(primaries, key=lambda primary: primary["epoch"], default=None)


def _term(status: Status) -> int:
    return int(status.get("current_term", 0))


def summarize(answers: dict[str, Answer], here: str, known: Status, first_members: Iterable[str]) -> dict[str, Any]:
    """Build the report: the leader, the voters that are up, a row for each member, and the conditions that apply.

    A node running another version may omit any key from its status. The report then has None, or UNKNOWN for text.
    """
    statuses = {
        node_id: {"node_id": node_id, "role": UNKNOWN} | answer.status
        for node_id, answer in answers.items()
        if answer.status is not None
    }
    leader = _leader(statuses.values())
    newest = leader or _newest(answers, known)
    members = newest.get("members") or known.get("members") or {node_id: {"voter": True} for node_id in first_members}
    voters = [node_id for node_id, member in members.items() if member.get("voter")]
    # Include non-members that do not respond, if they are this host or are listed in the settings.
    named = first_members if statuses else ()
    others = [node_id for node_id, answer in answers.items() if answer.last_end or node_id in named]
    rows = [
        _row(node_id, answers.get(node_id, NOT_ASKED), members.get(node_id, {}), newest, leader, statuses)
        for node_id in dict.fromkeys([*members, *statuses, *others])
    ]
    report: dict[str, Any] = {
        "leader_id": leader["node_id"] if leader else None,
        "term": newest.get("current_term"),
        "cluster_id": newest.get("cluster_id"),
        "voters": len(voters),
        # The only voter has no node process: each process that writes acts as the node (node/one_voter.py).
        "runs_in_clients": voters == [here] and here not in statuses,
        "voters_answering": sum(node_id in statuses for node_id in voters),
        "commit_index": leader.get("commit_index") if leader else None,
        "log_time_ahead": leader.get("log_time_ahead", 0.0) if leader else None,
        "write_lock": leader.get("write_lock") if leader else None,
        "primary": _primary(statuses.values()),
        "configuration": newest.get("configuration"),
        "members": rows,
        "feature_version": max(filter(None, (row["feature_version"] for row in rows)), default=None),
        **dates_of(rows),
    }
    found = diagnose(report, here)
    report["conditions"] = when_all_diverged(found, report)
    not_up = {condition["node_id"] for condition in found if not condition["is_up"]}
    for row in rows:
        row["up"] = row["reachable"] and row["node_id"] not in not_up
    report["voters_up"] = sum(row["up"] for row in rows if row["node_id"] in voters)
    report["majority"] = report["voters_up"] > len(voters) // 2
    report["can_write"] = leader is not None and report["voters_answering"] > len(voters) // 2
    is_healthy = leader is not None and report["majority"]
    report["exit_code"] = UNREACHABLE if not statuses else HAS_LEADER if is_healthy else NO_LEADER
    return report


def _row(
    node_id: str, answer: Answer, member: Status, newest: Status, leader: Status | None, statuses: dict[str, Status]
) -> dict[str, Any]:
    """One member's row of the report. `member` is its entry in `newest`, the status with the newest members."""
    status, seen_by_leader = statuses.get(node_id), member if leader else {}
    seen_by_others = [
        (each.get("members") or {}).get(node_id, {}) for other, each in statuses.items() if other != node_id
    ]
    logged = member.get("address", "")
    # Prefer the address where it responded or was found, then the one in the log or, without a leader, its own claim.
    found = answer.address or next((each["found_at"] for each in seen_by_others if each.get("found_at")), "")
    own = (status or {}).get("address", "") if leader is None or not logged else logged
    row: dict[str, Any] = {
        "node_id": node_id,
        "address": found or own or logged,
        "logged_address": logged,
        "logged_incarnation": member.get("incarnation", ""),
        "reachable": status is not None,
        "error": answer.error,
        "last_end": answer.last_end,
        # Peer -> why a new connection from this node to it failed, or "" if it succeeded.
        "reaches": answer.reaches or {},
        "last_contact": seen_by_leader.get("last_contact"),
        "silent": status is not None and (seen_by_leader.get("last_contact") or 0) > SILENT,
        "round_trip": seen_by_leader.get("round_trip"),
        "clock_error": seen_by_leader.get("clock_error"),
        "has_wrong_clock": seen_by_leader.get("has_wrong_clock", False),
        "lag": seen_by_leader.get("lag"),
        "kind": kind_of(node_id, newest.get("configuration")),
        "priority": member.get("priority"),
        # Its processes, if it is running twice.
        "runs": next((each["runs"] for each in seen_by_others if each.get("runs")), []),
        # Commands that other nodes have and its code lacks.
        "lacks": member.get("lacks", []) if member.get("voter") else [],
        # Peer -> whether this node has a connection to it.
        "links": {
            peer: each.get("connected", False)
            for peer, each in ((status or {}).get("members") or {}).items()
            if peer != node_id
        },
    }
    row |= {name: status.get(name) if status else None for name in _SHOWN}
    row["behind"] = _less(leader.get("commit_index"), row["last_applied"]) if leader else None
    # Entries that it knows to be committed and has not applied. `behind` counts from the leader's commit index.
    row["backlog"] = _less(row["commit_index"], row["last_applied"])
    row["log_bytes"] = ((row["snapshots"] or {}).get("compaction") or {}).get("log_bytes")
    return row


def milliseconds(seconds: float | None) -> str | None:
    """Format a duration for display."""
    return None if seconds is None else f"{seconds * 1e3:.3g} ms" if seconds < 1 else f"{seconds:.1f} s"


def _less(index: int | None, other: int | None) -> int | None:
    return None if index is None or other is None else max(0, index - other)


def kind_of(node_id: str, configuration: dict[str, Any] | None) -> str:
    """Return "voter", "learner", "joining" (becoming a voter), "leaving" or "waiting" (to be added).

    Returns "" if there is no configuration.
    """
    if configuration is None:
        return ""
    goal, voters = configuration.get("goal_voters", ()), configuration.get("voters", ())
    if goal and node_id in goal and node_id not in voters:
        return "joining"
    if node_id in voters or node_id in configuration.get("outgoing", ()):
        return "leaving" if goal and node_id not in goal else "voter"
    return "learner" if node_id in configuration.get("learners", ()) else "waiting"


def health(report: dict[str, Any]) -> str:
    """Say in one sentence whether the cluster accepts writes and how many more failures it tolerates."""
    voters, up = report["voters"], report["voters_up"]
    spare = up - (voters // 2 + 1)
    if not up and report.get("can_write"):
        return f"0 of {voters} up: fix the problems below."
    if spare < 0 and report.get("can_write"):
        return f"{up} of {voters} up: writes still succeed, but fix the others before one more fails."
    if report.get("runs_in_clients"):
        return "Nothing is replicated."
    if not report.get("voters_answering", up):
        return "No voter can be reached."
    if report.get("cluster_id") == "" and not report["leader_id"]:
        return f"{up} of {voters} up: the cluster is not formed yet, which needs all of them."
    if spare < 0:
        more = "one more" if spare == -1 else f"{-spare} more"
        return f"{up} of {voters} up: no majority, nothing can be written; bring {more} back."
    if report["leader_id"] is None:
        return f"{up} of {voters} up, and an election is in progress."
    loss = "none may fail" if spare == 0 else "one more may fail" if spare == 1 else f"{spare} more may fail"
    if voters == 1:
        loss = "it is the only one: nothing is replicated"
    return f"{up} of {voters} up; {loss}."


def sentence(report: dict[str, Any]) -> str:
    """One sentence that names the leader."""
    if report["runs_in_clients"]:
        return "No node process runs, and none is needed: each process that writes acts as the node."
    if report["exit_code"] == UNREACHABLE:
        return reword("No member answers: is `manage.py raft run` running anywhere?")
    if report["leader_id"] is None:
        return "No leader."
    return f"{report['leader_id']} leads in term {report['term']}."


def feature_sentence(report: dict[str, Any]) -> str:
    """Give the cluster's feature version and the members that keep it from rising, or "" if it is unknown."""
    if not (version := report.get("feature_version")):
        return ""
    supported = {
        row["node_id"]: row["supported_feature_version"] or 0 for row in report["members"] if row["logged_address"]
    }
    highest = max(supported.values(), default=0)
    lacking = ", ".join(node_id for node_id, each in supported.items() if each < highest)
    if highest <= version or not lacking:
        return f"Feature version {version}."
    return f"Feature version {version}. It rises to {highest} once these run the newer raftlog: {lacking}."


def role_word(role: Any) -> str:
    """Format a role for display."""
    return str(role).replace("_", "-")


def primary_sentence(report: dict[str, Any]) -> str:
    """Name the member whose PostgreSQL server runs the transactions, or return "" if there is none."""
    if not (primary := report.get("primary")):
        return ""
    return f"{primary['node_id']} is the primary since entry {primary['epoch']}: {primary['address']}"


def write_lock_sentence(report: dict[str, Any]) -> str:
    """Name the holder of the write lock and those who wait, or return "" if there is none or it is unknown."""
    write_lock = report["write_lock"] or {}
    if not (holder := write_lock.get("holder")):
        return ""
    purpose = " for a schema change" if holder["schema_lock"] else ""
    held = f"has held the write lock{purpose} for {holder['seconds']:.1f} s."
    waiting = [f"{each['program']} (node {each['node']}, {each['seconds']:.1f} s)" for each in write_lock["waiting"]]
    more = f" and {len(waiting) - WAITERS_SHOWN} more" if len(waiting) > WAITERS_SHOWN else ""
    queue = f" Waiting: {', '.join(waiting[:WAITERS_SHOWN])}{more}." if waiting else ""
    return f"{holder['program']} (node {holder['node']}) {held}{queue}"


def snapshot_of(row: dict[str, Any]) -> dict[str, Any] | None:
    """Return {"text", "percent" (or None)} for the snapshot that a member is fetching or creating, if any."""
    snapshots = row["snapshots"] or {}
    if pulling := snapshots.get("pulling"):
        text = f"{pulling.get('step', 'pulling a snapshot')} {pulling.get('from', '')}".strip()
        return {"text": text, "percent": pulling.get("percent")}
    if making := (snapshots.get("serving") or {}).get("making"):
        done, total = making.get("bytes", 0), making.get("total", 0)
        return {"text": "making a snapshot", "percent": round(100 * done / total, 1) if total else None}
    return None
