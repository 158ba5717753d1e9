"""Mend this host's damaged log, or with --database a database that differs from the majority's.

Stop the node first, and look for the cause of the damage.

The log is damaged if the node refuses to start with LogDamaged, or if its status says so. Without --execute this verb
changes nothing. It shows what is damaged, which entries are lost, and what would be done. With --execute it keeps the
damaged files in DATA_DIR/damaged-…, and cuts the log before the first damaged entry. Then start the node as usual.
The node may have acknowledged the entries that it lost. So it neither votes nor counts until it has them again, and
status says "repairing: does not vote …". The other servers must elect a leader for that. This verb cannot mend a log
of which a majority of the servers, or the only one, has lost a part.

The database differs if `raft status` or `raft digest` says so. Stop the application of this host, too. When the node
starts, it makes its database anew. The rows come from its own log, which is checked before, or from a snapshot of a
healthy peer. The old database is kept: an SQLite file under another name beside the new one, PostgreSQL's tables in a
file of pg_dump. A command may be the cause, and would do the same when the log is applied again: then use --from-peers.
A snapshot is fetched and restored as a test first. If that fails, the old database stays.

examples:
  manage.py raft repair                     is the log damaged, and what would be done
  manage.py raft repair --execute           asks, then does it; then `raft run`
  manage.py raft repair --execute --noinput --json
  manage.py raft repair --database
  manage.py raft repair --database --from-peers

exit codes:
  0  nothing is damaged, or it is done: start the node
  1  the log is damaged (without --execute), or refused: nothing was changed, and the message says why
  2  this log cannot be repaired: the message says what to do instead
"""

from __future__ import annotations

import os
import secrets
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError, connections

from raftlog.backup.empty import empty_database, now_stamp
from raftlog.backup.losses import rows_that_no_log_holds
from raftlog.backup.replacement import fetch_replacement
from raftlog.cluster.ask import fetch_status
from raftlog.cluster.survivors import other_members, read_directory
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import DirectoryInUse, RaftlogError, StorageError
from raftlog.management.confirm import add_confirm_arguments, confirm, confirm_loss
from raftlog.management.output import Output
from raftlog.management.raft.verify import finding_as_data, verify_data_directory
from raftlog.snapshots.unreplicated import look
from raftlog.storage import Storage, open_storage
from raftlog.storage.data_directory import LOCK
from raftlog.storage.filesystem import RealFileSystem
from raftlog.storage.raft_log import load_raft_log
from raftlog.storage.repair import RepairPlan, carry_out, plan_repair

DONE, DAMAGED, IMPOSSIBLE = 0, 1, 2
WAY_OUT: Final = (
    "No other server has what is lost, so it cannot be fetched again. The database has what was applied: go on with it "
    "(`manage.py raft leave`, then `raft init --adopt`), or restore the last backup (`manage.py raft restore`)"
)


def add_arguments(parser: CommandParser) -> None:
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--database", action="store_true", help="make the database anew")
    parser.add_argument("--from-peers", action="store_true", help="the database's rows: from a peer, not the own log")
    what.add_argument("--execute", action="store_true", help="mend the log, after asking")
    add_confirm_arguments(parser)
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each peer (default: 2)")


def run(options: dict[str, Any], output: Output) -> int:
    settings = load_settings()
    if options["database"]:
        output.result(repair_database(settings, output, options))
        return DONE
    if options["from_peers"]:
        raise CommandError("--from-peers needs --database. Add that, or leave both out to repair the log")
    directory, filesystem = os.fspath(settings.data_dir), RealFileSystem()
    if not os.path.isdir(directory):
        raise CommandError(f"{directory} is not there: this host has no log to repair. Check DATA_DIR")
    lock = filesystem.lock(f"{directory}/{LOCK}")
    try:
        return repair_log(filesystem, plan_repair(filesystem, directory), settings, options, output)
    except (OSError, StorageError) as error:
        raise CommandError(f"{error}. Call it again: what it has done so far is kept") from error
    finally:
        lock.release()


# The log


def repair_log(
    filesystem: RealFileSystem, plan: RepairPlan, settings: Settings, options: dict[str, Any], output: Output
) -> int:
    """Show the plan, and carry it out with --execute. The folder is locked. Returns the exit code."""
    report = as_data(plan)
    if not plan.is_needed:
        is_recovering = read_directory(plan.directory).is_recovering
        output.result({**report, "repairing": is_recovering, "done": False})
        output.line(f"{plan.directory}: nothing is damaged", style="green")
        if is_recovering:
            output.line("The node still lacks entries that its disk has lost. Start it, and it fetches them.")
        return DONE
    show(plan, output)
    others = addresses_of_others(plan, settings)
    if not others and not plan.impossible:
        plan.impossible = report["impossible"] = WAY_OUT
    if plan.impossible:
        output.result({**report, "done": False})
        output.line(plan.impossible, style="red")
        return IMPOSSIBLE
    if not options["execute"]:
        output.result({**report, "done": False})
        output.line(leader_in_words(settings, others, options["timeout"]))
        output.line("Nothing was changed. Do it with: manage.py raft repair --execute")
        return DAMAGED
    confirm(output, f"Repair {plan.directory} as shown?", options)
    aside = f"damaged-{now_stamp()}"
    carry_out(filesystem, plan, recovery_id=secrets.randbits(62) + 1, aside=aside)
    output.result({**report, "done": True, "aside": f"{plan.directory}/{aside}"})
    output.line(f"Repaired. The damaged files are kept in {plan.directory}/{aside}.", style="green")
    output.line("Start this node (manage.py raft run): it votes and counts again once it has what it lost.")
    return DONE


def addresses_of_others(plan: RepairPlan, settings: Settings) -> list[str]:
    """Addresses of the newest members that the log names. If none can be read, those of MEMBERS."""
    members = {node_id: server.address for node_id, server in plan.configuration.servers.items()} or settings.members
    return [address for node_id, address in members.items() if node_id != settings.node_id]


def as_data(plan: RepairPlan) -> dict[str, Any]:
    return {
        "directory": plan.directory,
        "findings": [finding_as_data(finding) for finding in plan.findings],
        "cut_from": plan.cut_from or None,
        "promised_index": plan.promised_index,
        "loses_term_and_vote": plan.hard_state is not None,
        "impossible": plan.impossible,
    }


def show(plan: RepairPlan, output: Output) -> None:
    for finding in plan.findings:
        output.line(str(finding), style="red")
    if plan.restarts:
        output.line(f"Lost here: the whole log, from entry {plan.cut_from} on; the other servers are asked for it.")
    elif plan.cut_from > plan.promised_index:
        output.line(f"No entry is known to be lost: the log ends at {plan.promised_index}.")
    elif plan.cut_from:
        output.line(f"Lost here: entries {plan.cut_from}-{plan.promised_index}, which the other servers are asked for.")
    if plan.hard_state is not None:
        output.line(f"Lost here: perhaps a vote; known is term {plan.hard_state.current_term}.")


def leader_in_words(settings: Settings, others: list[str], timeout: float) -> str:
    """Say whether the others have a leader. The node needs one after the repair, not for it."""
    for address in others:
        try:
            status = fetch_status(settings, address, timeout=timeout)
        except (RaftlogError, OSError):
            continue
        if status["leader_id"] not in ("", settings.node_id):
            return f"{status['leader_id']} leads: what is lost can be fetched again."
    return "No leader answers now: what is lost is fetched once the other servers have one."


# The database


def repair_database(settings: Settings, output: Output, options: dict[str, Any]) -> dict[str, Any]:
    """Set the database aside, so that the node makes it anew when it starts. Returns what was done.

    With --from-peers the log first gives up the entries that the database has applied, as a compacted log does. Then
    the node must fetch a snapshot from a peer. Raises CommandError if nothing was done.
    """
    from_peers = options["from_peers"]
    try:
        storage = open_storage(settings.data_dir, node_id=settings.node_id, cluster=settings.cluster)
    except DirectoryInUse:
        raise
    except StorageError as error:
        raise CommandError(f"the log must be repaired first: {error}. Run `manage.py raft repair`") from error
    try:
        applied = applied_index(settings.database) if from_peers else 0
        if from_peers and not applied and not storage.log.base.index:  # else an earlier run has done its part
            raise CommandError("the database has applied no entry: repair without --from-peers")
        if applied > storage.log.last_index:
            raise CommandError(f"the database has entry {applied}, which the log lacks: repair without --from-peers")
        source = find_source(settings, storage, output, from_peers=from_peers)
        output.line("comparing the tables with what the log made of them …")
        loss = rows_that_no_log_holds(settings, storage)
        name = connections[settings.database].settings_dict["NAME"]
        question = f"Set the database {name} aside? The node makes it anew when it starts, from {source}."
        if loss.count:
            question += " (To keep its rows, and begin the cluster anew with them: manage.py raft init --adopt.)"
        confirm_loss(output, question, loss, options)
        if needed := max(applied, storage.log.base.index):
            healthy, _ = healthy_peers(settings)
            peers = {peer: address for peer, address in other_members(settings).items() if peer in healthy}
            with output.progress("snapshot") as on_progress:
                fetch_replacement(settings, peers, needed, on_progress)
        if applied > storage.log.base.index:
            storage.log.compact_to(load_raft_log(storage.log).base_at(applied))
        kept = "; ".join(empty_database(settings, now_stamp()))
    finally:
        storage.close()
    output.line(f"{kept or 'There is no database to set aside'}.")
    output.line("Start the node (manage.py raft run); `raft status` shows how far it is.", style="green")
    return {"kept": kept, "source": source}


def applied_index(alias: str) -> int:
    """The last entry that the database has applied. That entry is committed."""
    try:
        return look(alias).applied_index
    except DatabaseError as error:
        text = f"what this database has applied cannot be read: {error}; repair without --from-peers"
        raise CommandError(text) from error


def find_source(settings: Settings, storage: Storage, output: Output, *, from_peers: bool) -> str:
    """Name the source of the new rows. Raises CommandError if there is none."""
    if not storage.log.last_index:
        text = "this node has no log yet, from which the database could be made anew. To begin one with it"
        raise CommandError(f"{text}: manage.py raft init --adopt")
    if storage.log.base.index == 0 and not from_peers:
        if findings := verify_data_directory(storage.filesystem, storage.directory, output).findings:
            damage = "; ".join(map(str, findings))
            raise CommandError(
                f"this node's log is damaged, so the database is left as it is: {damage}. Run `raft repair`"
            )
        return f"this node's log, entries 1-{storage.log.last_index}"
    healthy, reasons = healthy_peers(settings)
    if not healthy:
        text = "the rows would have to come from a peer, and no healthy one answers"
        raise CommandError(
            f"{text} ({'; '.join(reasons) or 'there is none'}); the database is left as it is. Start one"
        )
    return f"a snapshot of {' or '.join(healthy)}"


def healthy_peers(settings: Settings) -> tuple[list[str], list[str]]:
    """Peers that answer and have no problem, and for each other peer why it does not count."""
    healthy, reasons = [], []
    for node_id, address in other_members(settings).items():
        try:
            status = fetch_status(settings, address)
        except (RaftlogError, OSError) as error:
            reasons.append(f"{node_id}: {error}")
            continue
        if status["healthy"]:
            healthy.append(node_id)
        else:
            reasons.append(f"{node_id}: {'; '.join(status['problems'])}")
    return healthy, reasons
