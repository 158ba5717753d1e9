"""Take this host out of service, or bring it back with --undo.

A drained host fails its readiness probe, so that the load balancer sends requests elsewhere, and hands leadership to
another voter. The command returns once the requests in progress have finished, and you can then stop the web server and
the node. The node still votes and stores the log. The host stays drained across restarts. On PostgreSQL, the
command also waits until another host is the primary.

Streams of server-sent events never finish, so raftlog's middleware ends them after --stream-grace seconds. Browsers
then reconnect to another host.

Draining is refused if the other hosts could not continue without this one. With --undo, the command returns once the
host is ready and the balancer has had time to notice, so that you can continue with the next host. That is refused
while this host's code has migrations that the replicated database lacks.

examples:
  manage.py raft drain
  manage.py raft drain --grace 30    for a balancer that takes half a minute to notice
  manage.py raft drain --undo

exit codes:
  0  the host is drained and idle, or it is ready again
  1  refused; nothing was changed
  2  timed out; the message says what is unfinished, and you can run the command again
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.client.in_flight import has_requests
from raftlog.client.open_requests import OpenRequest, collect_open_requests
from raftlog.client.reads import linearizable
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.management.output import Output
from raftlog.operations.ask import fetch_status, send
from raftlog.operations.membership.majority import has_majority, members_up, voters_of
from raftlog.operations.membership.members import poll
from raftlog.operations.status.collect import collect
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations
from raftlog.operations.status.requests import (
    FollowDrainMarker,
    GetNotReadyReasons,
)
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.markers import DRAINED, END_STREAMS, is_marked, mark, unmark
from raftlog.utils import clock

RESTART_TIMEOUT: Final = 15.0  # seconds to wait for other hosts that are not up, because one may just be restarting
ANSWER_TIMEOUT: Final = 5.0  # seconds for one answer of a node
MAX_NAMED: Final = 5  # kinds of requests in a message


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--undo", action="store_true", help="bring the host back into service")
    parser.add_argument(
        "--grace", type=float, default=3.0, help="seconds that the balancer needs to notice a change (default: 3)"
    )
    parser.add_argument(
        "--stream-grace",
        type=float,
        default=10.0,
        help="further seconds until streams of server-sent events are ended (default: 10, at most half of --timeout)",
    )
    parser.add_argument("--timeout", type=float, default=60.0, help="seconds to wait for each step (default: 60)")
    parser.add_argument(
        "--force",
        action="store_true",
        help="drain a host that the others need, or bring one back without its migrations",
    )


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    if not (settings.data_dir / METADATA).exists():
        raise CommandError(f"No node has run in {settings.data_dir}. Run this command with the node's settings.")
    wait_until = partial(_wait_until, options["timeout"])
    (settings.data_dir / END_STREAMS).unlink(missing_ok=True)  # of a command that was killed
    if options["undo"]:
        if not options["force"]:
            _refuse_unapplied(settings, options["timeout"])
        unmark(RealFileSystem(), str(settings.data_dir), DRAINED)
        output.line(f"waiting until {settings.node_id} is ready; if it takes long, `manage.py raft status` says why")
        wait_until(partial(_why_not_ready, settings))
        clock.sleep(options["grace"])
        output.line(f"{settings.node_id} is in service", style="green")
    else:
        if not options["force"] and not is_marked(settings.data_dir, DRAINED):
            _wait_until(min(options["timeout"], RESTART_TIMEOUT), partial(_why_needed, settings), returncode=1)
        (settings.data_dir / DRAINED).touch()
        RealFileSystem().sync_directory(str(settings.data_dir))
        wait_until(partial(_why_still_leading, settings, may_lead=options["force"]))
        output.line(f"{settings.node_id} fails its readiness probe; waiting for the balancer and for requests")
        clock.sleep(options["grace"])
        _wait_for_requests(settings, options["timeout"], min(options["stream_grace"], options["timeout"] / 2), output)
        output.line(f"{settings.node_id} is drained. To bring it back: manage.py raft drain --undo", style="green")
    output.result({"node_id": settings.node_id, "drained": not options["undo"]})


def _refuse_unapplied(settings: Settings, timeout: float) -> None:
    """Raise CommandError if migrations are missing once this host has caught up, which may take `timeout` seconds.

    A host that has just restarted may have yet to apply a `migrate` that ran elsewhere, or to fill a new database.
    """
    alias = settings.database
    if not (is_marked(settings.data_dir, DRAINED) and unapplied_migrations(alias)):
        return
    _wait_until(timeout, partial(_why_behind, settings))
    if text := describe_unapplied(alias, unapplied_migrations(alias)):
        raise CommandError(
            f"{settings.node_id} stays drained, because its requests could fail. {text} Or pass --force."
        )


def _why_behind(settings: Settings) -> str:
    try:
        with linearizable():
            return ""
    except RaftlogError as error:
        return (
            f"{settings.node_id} stays drained, because its database has not caught up ({error}). See `manage.py raft "
            "status`, or raise --timeout."
        )


def _why_needed(settings: Settings) -> str:
    """Return why the cluster would lack a majority without this host, or "".

    A drained voter does not count, because it is about to be stopped.
    """
    report = collect(settings, partial(fetch_status, settings, timeout=ANSWER_TIMEOUT), ANSWER_TIMEOUT)
    voters, up = voters_of(report), members_up(report)
    drained = {row.node_id for row in report.members if row.drained}
    left = (voters & up) - drained - {settings.node_id}
    if settings.node_id not in voters & up or has_majority(voters, left):
        return ""
    missing = sorted(voters - left - {settings.node_id})
    why = "".join(f" {node_id} is {'drained' if node_id in drained else 'not up'}." for node_id in missing)
    return (
        f"the cluster still needs {settings.node_id}: without it, {len(left)} of {len(voters)} voters would be in "
        f"service, and a majority is {len(voters) // 2 + 1}.{why} See `manage.py raft status`, or pass --force."
    )


def _wait_until(timeout: float, why_not: Callable[[], str], returncode: int = 2) -> None:
    if reason := poll(why_not, timeout):
        raise CommandError(f"After {timeout:g} s, {reason}", returncode=returncode)


def _why_still_leading(settings: Settings, *, may_lead: bool) -> str:
    try:
        send(settings, FollowDrainMarker(), timeout=ANSWER_TIMEOUT)
        status = fetch_status(settings, timeout=ANSWER_TIMEOUT)
    except NodeUnavailable:
        return ""  # a node that is down already fails its probe, and reads the marker when it starts
    if status.role == "leader" and not may_lead:
        return "no other voter has taken over leadership. The host stays drained. See `manage.py raft status`."
    is_primary = status.primary is not None and status.primary.node_id == settings.node_id
    has_other_leader = status.leader_id not in ("", settings.node_id)
    if is_primary and (has_other_leader or not may_lead):  # only another leader can take that role over
        return (
            f"{settings.node_id} is still the primary, so transactions run on its database server. The host stays "
            "drained. See `manage.py raft status`, or raise --timeout."
        )
    return ""


def _wait_for_requests(settings: Settings, timeout: float, stream_grace: float, output: Output) -> None:
    data_dir, began_at = settings.data_dir, clock.monotonic()

    def is_idle_within(seconds: float) -> bool:
        return not poll(lambda: "busy" if has_requests(data_dir) else "", seconds)

    if is_idle_within(stream_grace):
        return
    if requests := collect_open_requests(data_dir):
        output.line(f"waiting for {_described(requests)}; streams of server-sent events are ended now")
    mark(data_dir, END_STREAMS)
    try:
        if is_idle_within(timeout - stream_grace):
            return
        waited = clock.monotonic() - began_at
        requests = collect_open_requests(data_dir)
    finally:
        (data_dir / END_STREAMS).unlink(missing_ok=True)
    if has_requests(data_dir):
        raise CommandError(f"After {timeout:g} s, {_why_not_idle(requests, waited)}", returncode=2)


def _why_not_idle(requests: list[OpenRequest], waited: float) -> str:
    """Return the message for a drained host on which requests are still running, with advice.

    The load balancer is suspected only if a request began after the balancer should have noticed the drain, which was
    `waited` seconds ago.
    """
    named = f": {_described(requests)}" if requests else ""
    advice = []
    if any(each.seconds >= waited for each in requests):
        advice.append(
            "Raise --timeout, or stop the web server to end them. A stream of server-sent events is ended for you if "
            "raftlog's middleware is installed, but a synchronous one only after its next event."
        )
    if not requests or any(each.seconds < waited for each in requests):
        advice.append("If new ones are arriving, check that the load balancer probes /raft/readyz on the node's port.")
    return f"requests are still running{named}. The host stays drained. {' '.join(advice)}"


def _described(requests: list[OpenRequest]) -> str:
    """Name the oldest request of each kind, and count the others."""
    kinds: dict[str, list[OpenRequest]] = {}
    for request in requests:
        kinds.setdefault(request.name, []).append(request)
    texts = []
    for oldest, *others in list(kinds.values())[:MAX_NAMED]:
        more = f" and {len(others)} more like it" if others else ""
        texts.append(f"{oldest.name} in {oldest.program} (open for {oldest.seconds:.0f} s){more}")
    return ", ".join(texts) + (f", and {len(kinds) - MAX_NAMED} other kinds" if len(kinds) > MAX_NAMED else "")


def _why_not_ready(settings: Settings) -> str:
    try:
        send(settings, FollowDrainMarker(), timeout=ANSWER_TIMEOUT)
        reasons = send(settings, GetNotReadyReasons(), timeout=ANSWER_TIMEOUT)
    except (RaftlogError, OSError) as error:
        reasons = [str(error)]
    if reasons:
        return f"the host is no longer drained, but not ready: {'; '.join(reasons)}. See `manage.py raft status`."
    return ""
