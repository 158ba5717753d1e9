"""Repair this host's damaged log or, with --database, rebuild a database that has diverged.

Stop the node first, and investigate the cause of the damage.

The log is damaged if the node fails to start with LogDamaged, or if the node's status says so. Without --execute, this
is a dry run that shows what is damaged, which entries are lost and what would be done. With --execute, the damaged
files are saved in DATA_DIR/damaged-… and the log is truncated before the first damaged entry. Then start the node as
usual. Because it may have acknowledged the lost entries, it neither votes nor counts toward the majority until
they have been fetched again, which requires the other nodes to elect a leader. Meanwhile, `raft status` shows the node
as repairing. A log cannot be repaired unless the voters whose logs are intact form a majority, so it cannot in a
cluster of one or two voters.

The database has diverged if `raft status` or `raft check-replicas` says so. Stop the application on this host as well.
When the node starts, it rebuilds the database from its own log, which is verified first, or from a healthy peer's
snapshot. The old database is kept, as a renamed SQLite file or a pg_dump file. If a command caused the divergence and
would do so again when the log is replayed, use --from-peers. A snapshot is fetched and test-restored first; if that
fails, the old database stays in place.

The data directory names its database, so that a copy cannot write to the log. If you have moved the database, for
example with pg_dump, point DATABASES at its new place and pass --moved. The former one then counts as a copy.

If `raft status` says that a restored node waits at an entry, --accept lets it continue. Leave the node running for
this. It keeps the entry's new result, or skips an entry that fails, and saves the entry in DATA_DIR/lost-writes.

examples:
  manage.py raft repair                     dry run
  manage.py raft repair --execute           confirm and repair; then `raft run`
  manage.py raft repair --execute --noinput --json
  manage.py raft repair --database
  manage.py raft repair --database --from-peers
  manage.py raft repair --moved
  manage.py raft repair --accept 120345

exit codes:
  0  nothing is damaged, or the repair succeeded; start the node
  1  the log is damaged (dry run), or the repair was refused; nothing was changed, and the message gives the reason
  2  the log cannot be repaired; the message says what to do instead
"""

import os
import secrets
from contextlib import closing
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError, connections

from raftlog.client.own_database import describe_own, is_own_database, record_own_database
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import DirectoryInUse, StorageError
from raftlog.management.confirm import add_confirm_arguments, confirm, confirm_loss
from raftlog.management.output import Output
from raftlog.management.raft.check_integrity import finding_as_data, verify_data_directory
from raftlog.node.start_checks import check_database
from raftlog.operations.ask import fetch_status, send
from raftlog.operations.divergence.requests import AcceptEntry
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.operations.recovery.empty import empty_database, now_stamp
from raftlog.operations.recovery.losses import rows_that_no_log_holds
from raftlog.operations.recovery.recover import can_elect
from raftlog.operations.recovery.replacement import fetch_replacement
from raftlog.operations.recovery.survivors import other_members, read_directory
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.log.data_directory import LOCK, METADATA
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.raft_log import load_raft_log, with_stored_time
from raftlog.raft.log.repair import REPLACE, RepairPlan, execute_plan, plan_repair
from raftlog.raft.log.storage import Storage, open_storage
from raftlog.snapshots.unreplicated import inspect_database

DONE, DAMAGED, IMPOSSIBLE = 0, 1, 2
ACCEPT_TIMEOUT: Final = 60.0  # seconds for the node to save the entry
NO_OTHER_COPY: Final = (
    "No other node has the lost entries. The database has everything that was applied, so either continue with it "
    "(`manage.py raft init --adopt`) or restore the latest backup (`manage.py raft restore`)."
)
NO_LEADER_WITHOUT: Final = (
    "The other members cannot elect a leader without {node_id}, which could therefore never fetch the lost entries. "
    "Stop all nodes, and create a new cluster from another member's log with `manage.py raft recover` on its host."
)
REPLACE_TEMPORARY_LEARNER: Final = (
    "The remaining data cannot be repaired. Delete this temporary learner's DATA_DIR and database, then start it again "
    "with `manage.py raft run --temporary`"
)


def add_arguments(parser: CommandParser) -> None:
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--database", action="store_true", help="rebuild the database")
    parser.add_argument("--from-peers", action="store_true", help="rebuild from a peer instead of this node's log")
    what.add_argument("--execute", action="store_true", help="repair the log, after confirmation")
    what.add_argument("--moved", action="store_true", help="apply the log to the database in its new place")
    what.add_argument("--accept", type=int, metavar="N", help="let the running node continue past the held entry N")
    add_confirm_arguments(parser)
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each peer (default: 2)")


def run(options: dict[str, Any], output: Output) -> int:
    settings = current_settings()
    if options["database"]:
        output.result(repair_database(settings, output, options))
        return DONE
    if options["from_peers"]:
        raise CommandError("--from-peers requires --database. To repair the log, omit both.")
    if options["moved"]:
        accept_moved_database(settings, output, options)
        return DONE
    if options["accept"] is not None:
        accept_entry(settings, options["accept"], output, options)
        return DONE
    directory, filesystem = os.fspath(settings.data_dir), RealFileSystem()
    if not os.path.isdir(directory):
        raise CommandError(f"{directory} does not exist, so this host has no log to repair. Check DATA_DIR.")
    lock = filesystem.lock(f"{directory}/{LOCK}")
    try:
        return repair_log(filesystem, plan_repair(filesystem, directory), settings, options, output)
    except (OSError, StorageError) as error:
        raise CommandError(f"{error}. Run the command again to resume the repair.") from error
    finally:
        lock.release()


def accept_entry(settings: Settings, index: int, output: Output, options: dict[str, Any]) -> None:
    held = fetch_status(settings).held_entry
    if held is None or held.index != index:
        raise CommandError(f"The node is not waiting at entry {index}. See `manage.py raft status`.")
    confirm(output, f"The node waits because {held.reason}. Accept that, although rows may be lost?", options)
    send(settings, AcceptEntry(index), timeout=ACCEPT_TIMEOUT)
    output.result({"accepted": index})
    output.line(f"The node continues after entry {index}. Check `manage.py raft status` again.", style="green")


def accept_moved_database(settings: Settings, output: Output, options: dict[str, Any]) -> None:
    """Make this process's database the one to which the log is applied, after confirmation."""
    if not (settings.data_dir / METADATA).exists():
        raise CommandError(f"{settings.data_dir} has no log. Check DATA_DIR, which must move with the database.")
    place = describe_own(settings)
    with closing(open_storage(settings.data_dir, node_id=settings.node_id, cluster=settings.cluster)) as storage:
        check_database(settings, storage)
        if not is_own_database(settings):
            question = (
                f"Apply the log in {settings.data_dir} to {place} from now on? Its writes then reach every host, and "
                "the former database counts as a copy."
            )
            confirm(output, question, options)
        record_own_database(settings)
    output.result({"database": place, "done": True})
    output.line(f"The log is applied to {place}. Give all of this host's processes the same DATABASES.", style="green")


# The log


def repair_log(
    filesystem: RealFileSystem, plan: RepairPlan, settings: Settings, options: dict[str, Any], output: Output
) -> int:
    """Show the plan and, with --execute, carry it out. The caller locks the directory. Return the exit code."""
    if settings.is_temporary:
        plan.impossible = plan.impossible.replace(REPLACE, REPLACE_TEMPORARY_LEARNER)
    report = as_data(plan)
    if not plan.is_needed:
        is_recovering = read_directory(plan.directory).is_recovering
        output.result({**report, "repairing": is_recovering, "done": False})
        output.line(f"The log in {plan.directory} is not damaged.", style="green")
        output.line("The database was not checked. If it has diverged, run: manage.py raft repair --database")
        if is_recovering:
            output.line("The node is still missing entries that its disk lost. It will fetch them when you start it.")
        return DONE
    show(plan, output)
    configuration = last_configuration(plan, settings)
    others = {node_id: each.address for node_id, each in configuration.servers.items() if node_id != settings.node_id}
    if not plan.impossible and not (others and can_elect(configuration, set(others))):
        reason = NO_LEADER_WITHOUT.format(node_id=settings.node_id) if others else NO_OTHER_COPY
        plan.impossible = report["impossible"] = reason
    if plan.impossible:
        output.result({**report, "done": False})
        output.line(plan.impossible, style="red")
        return IMPOSSIBLE
    if not options["execute"]:
        output.result({**report, "done": False})
        output.line(describe_leader(settings, list(others.values()), options["timeout"]))
        output.line("Nothing was changed. To repair the log, run: manage.py raft repair --execute")
        return DAMAGED
    confirm(output, f"Repair {plan.directory} as shown?", options)
    aside = f"damaged-{now_stamp()}"
    execute_plan(filesystem, plan, recovery_id=secrets.randbits(62) + 1, aside=aside)
    output.result({**report, "done": True, "aside": f"{plan.directory}/{aside}"})
    output.line(f"Repaired. The damaged files are kept in {plan.directory}/{aside}.", style="green")
    if settings.is_temporary:
        output.line("Start this node (manage.py raft run --temporary). It will fetch the lost entries.")
    else:
        output.line("Start this node (manage.py raft run). It will vote again once it has fetched the lost entries.")
    return DONE


def last_configuration(plan: RepairPlan, settings: Settings) -> Configuration:
    """Return the log's latest configuration or, if none is readable, one in which all of MEMBERS vote."""
    if plan.configuration.servers:
        return plan.configuration
    servers = {node_id: Server(address) for node_id, address in settings.members.items()}
    return Configuration("", servers, tuple(sorted(servers)))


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
        output.line(f"Lost here: the whole log from entry {plan.cut_from}, which will be fetched from the other nodes.")
    elif plan.cut_from > plan.promised_index:
        output.line(f"No entry is known to be lost: the log ends at {plan.promised_index}.")
    elif plan.cut_from:
        output.line(f"Lost here: entries {plan.cut_from}-{plan.promised_index}, which will be fetched from peers.")
    if plan.hard_state is not None:
        output.line(f"Lost here: possibly a vote. The last known term is {plan.hard_state.current_term}.")


def describe_leader(settings: Settings, others: list[str], timeout: float) -> str:
    """Say whether the other nodes have a leader. The node needs one after the repair, not during it."""
    for address in others:
        try:
            status = fetch_status(settings, address, timeout=timeout)
        except RaftlogError, OSError:
            continue
        if status.leader_id not in ("", settings.node_id):
            return f"{status.leader_id} is the leader, so the lost entries can be fetched again."
    return "No leader is reachable. The lost entries will be fetched once the other nodes have elected one."


# The database


def repair_database(settings: Settings, output: Output, options: dict[str, Any]) -> dict[str, Any]:
    """Move the database aside so that the node rebuilds the database at startup, and return a summary.

    With --from-peers, the log is first compacted up to the last applied entry, which forces the node to fetch a
    snapshot from a peer. Raises CommandError if nothing was done.
    """
    from_peers = options["from_peers"]
    refuse_copy(settings)
    try:
        storage = open_storage(settings.data_dir, node_id=settings.node_id, cluster=settings.cluster)
    except DirectoryInUse:
        raise
    except StorageError as error:
        raise CommandError(f"The log must be repaired first: {error}. Run `manage.py raft repair`.") from error
    try:
        applied = applied_index(settings.database) if from_peers else 0
        if from_peers and not applied and not storage.log.base.index:  # a base means an earlier run compacted the log
            raise CommandError("The database has not applied any entries. Repair it without --from-peers.")
        if applied > storage.log.last_index:
            raise CommandError(f"The database has entry {applied}, which the log lacks. Repair without --from-peers.")
        source = find_source(settings, storage, output, from_peers=from_peers)
        output.line("Comparing the tables with the state recorded by the log…")
        loss = rows_that_no_log_holds(settings, storage)
        name = connections[settings.database].settings_dict["NAME"]
        question = f"Move the database {name} aside? At startup, the node will rebuild it from {source}."
        if loss.count:
            question += " (To keep its rows and create a new cluster from them, use `manage.py raft init --adopt`.)"
        confirm_loss(output, question, loss, options)
        if needed := max(applied, storage.log.base.index):
            healthy, _ = healthy_peers(settings)
            peers = {peer: address for peer, address in other_members(settings).items() if peer in healthy}
            with output.progress("snapshot") as on_progress:
                fetch_replacement(settings, peers, needed, on_progress)
        if applied > storage.log.base.index:
            storage.log.compact_to(with_stored_time(storage.log, load_raft_log(storage.log).base_at(applied)))
        kept = "; ".join(empty_database(settings, now_stamp()))
    finally:
        storage.close()
    output.line(f"{kept or 'There is no database to move aside'}.")
    start = "manage.py raft run --temporary" if settings.is_temporary else "manage.py raft run"
    output.line(f"Start the node ({start}) and follow its progress with `raft status`.", style="green")
    return {"kept": kept, "source": source}


def applied_index(alias: str) -> int:
    """Return the index of the last entry that the database has applied. That entry is committed."""
    try:
        return inspect_database(alias).applied_index
    except DatabaseError as error:
        text = f"Could not read the database's applied index: {error}. Repair it without --from-peers."
        raise CommandError(text) from error


def find_source(settings: Settings, storage: Storage, output: Output, *, from_peers: bool) -> str:
    """Describe what the database will be rebuilt from. Raises CommandError if there is no source."""
    if not storage.log.last_index:
        raise CommandError(
            "This node has no log yet to rebuild the database from. To create a cluster from the database, run "
            "`manage.py raft init --adopt`."
        )
    if storage.log.base.index == 0 and not from_peers:
        if findings := verify_data_directory(storage.filesystem, storage.directory, output).findings:
            damage = "; ".join(map(str, findings))
            raise CommandError(
                f"This node's log is damaged, so the database was left unchanged: {damage}. Run `raft repair`."
            )
        return f"this node's log, entries 1-{storage.log.last_index}"
    healthy, reasons = healthy_peers(settings)
    if not healthy:
        raise CommandError(
            "The database must be rebuilt from a peer, but no healthy peer responds "
            f"({'; '.join(reasons) or 'there is none'}). It was left unchanged. Start enough peers to elect a leader "
            "without this node, and try again. If there are only two voters, first start this node and run "
            f"`manage.py raft demote {settings.node_id}`, or else run `manage.py raft recover` on the other."
        )
    return f"a snapshot of {' or '.join(healthy)}"


def healthy_peers(settings: Settings) -> tuple[list[str], list[str]]:
    """Return the peers that respond and report no problem, and the reason why each of the others was excluded."""
    healthy, reasons = [], []
    cluster_id = read_directory(settings.data_dir).cluster_id
    for node_id, address in other_members(settings).items():
        try:
            status = fetch_status(settings, address)
        except (RaftlogError, OSError) as error:
            reasons.append(f"{node_id}: {error}")
            continue
        if status.cluster_id not in ("", cluster_id):  # the node would discard its snapshot
            reasons.append(f"{node_id}: it belongs to another cluster, which `raft recover --rejoin` lets you join")
        elif status.healthy:
            healthy.append(node_id)
        else:
            reasons.append(f"{node_id}: {'; '.join(map(str, status.problems))}")
    return healthy, reasons
