"""Create a new cluster from a survivor's log after a majority has been permanently lost.

Use this only if the other hosts will never come back; if you can start a majority, do that instead. Stop all surviving
nodes first. Without --execute, this is a dry run that shows what each survivor has, what may be lost and what would be
done.

The survivor with the most recent log becomes the only voter of a cluster with a new ID, and the other survivors then
join that cluster with empty data directories. Nodes of the old cluster that come back are rejected because they have
the old ID, but they can rejoin in the same way.

A node stops serving when it finds that `raft restore` has replaced one of its voters. Use --rejoin to join the restored
cluster or, if the restore was a mistake, --ignore-restore to continue with the old one.

examples:
  manage.py raft recover --report > b.json                 on b: describe its log; copy the file to a
  manage.py raft recover --survivor b.json                 on a: dry run
  manage.py raft recover --survivor b.json --execute       on a: confirm and recover; then `raft run`
  manage.py raft recover --rejoin                          on b: move its log and database aside; then `raft run`
  manage.py raft add b ws://10.0.0.2:8000                  on a
"""

from contextlib import closing
from typing import Any

import msgspec
from django.core.management.base import CommandParser

from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.confirm import (
    add_confirm_arguments,
    confirm,
    confirm_loss,
    refuse_running_node,
    refuse_temporary_learner,
)
from raftlog.management.output import Output, render_steps, table, utc
from raftlog.operations.ask import fetch_status
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.operations.recovery.empty import move_aside
from raftlog.operations.recovery.found_restores import load_restores, save_restores
from raftlog.operations.recovery.losses import rows_that_no_member_has
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.operations.recovery.recover import Plan, applied_entry, execute_plan, make_plan
from raftlog.operations.recovery.survivors import Survivor, SurvivorError, encode_report, read, read_directory
from raftlog.operations.status.conditions import raft_step, steps_for_temporary_learner
from raftlog.operations.status.sections import Step
from raftlog.raft.log.storage import open_for_reading
from raftlog.raft.transport.connection_failures import failure_of
from raftlog.snapshots.unreplicated import inspect_database


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--survivor",
        action="append",
        default=[],
        metavar="PATH",
        help="another survivor's DATA_DIR, a copy of it, or its --report output; may be repeated",
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--report", action="store_true", help="describe this node's data directory as JSON")
    what.add_argument("--execute", action="store_true", help="perform the recovery, after confirmation")
    what.add_argument(
        "--rejoin", action="store_true", help="move this host's data directory and database aside so it can be added"
    )
    what.add_argument(
        "--ignore-restore", action="store_true", help="serve again, although a restore has replaced this cluster"
    )
    add_confirm_arguments(parser)
    parser.add_argument(
        "--timeout", type=float, default=2.0, help="seconds to wait for each lost member to respond (default: 2)"
    )


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    refuse_copy(settings)
    refuse_running_node(settings)
    if options["rejoin"]:
        rejoin(settings, options, output)
        return
    refuse_temporary_learner(settings)
    local = read_directory(settings.data_dir)
    if options["ignore_restore"]:
        ignore_restore(settings, local.cluster_id, options, output)
        return
    if options["report"]:
        output.stream.write(encode_report(local) + "\n")
        return
    others = [read(path) for path in options["survivor"]]
    if options["execute"] and local.configuration.recovered_from and local.configuration_index == local.last_index:
        # An earlier run completed its last step, but may have been killed before reporting that step.
        output.line(f"Already done: the new cluster's id is {local.cluster_id}. Then:", style="green")
        output.show(render_steps(steps := next_steps(local, others)))
        output.result({"done": True, "cluster_id": local.cluster_id, "steps": steps})
        return
    plan = make_plan(local, others)
    refuse_if_alive(plan, settings, options["timeout"])
    refuse_unusable_database(settings)
    show(plan, output)
    answer = as_data(plan) | {"done": False}
    if not options["execute"]:
        output.line("Nothing was changed. Add --execute to perform the recovery.", style="bold")
    else:
        confirm(output, f"Create a new cluster that permanently excludes {', '.join(plan.lost)}?", options)
        configuration = execute_plan(plan, settings, applied_entry(settings, plan.survivor.cluster_id))
        answer |= {"done": True, "cluster_id": configuration.cluster_id}
        output.line(f"Done: the new cluster's id is {configuration.cluster_id}.", style="green")
    output.line("Then:")
    output.show(render_steps(steps := next_steps(local, others)))
    output.line(
        f"The new cluster rejects {', '.join(plan.lost)}. If they come back, run `raft recover --rejoin` on them "
        "before starting their nodes, because together they could still serve clients that reach only them."
    )
    output.result(answer | {"steps": steps})


def rejoin(settings: Settings, options: dict[str, Any], output: Output) -> None:
    question = f"Move the data directory and database of {settings.node_id} aside so that it can rejoin empty?"
    confirm_loss(output, question, rows_that_no_member_has(settings), options)
    notes = []
    for note in move_aside(settings):
        output.line(note)
        notes.append(note)
    member = next((each for each in settings.members if each != settings.node_id), "a member")
    steps = [raft_step(settings.node_id, "run"), raft_step(member, f"add {settings.node_id} {settings.address}")]
    if settings.is_temporary:
        steps = steps_for_temporary_learner(steps)
    output.line("Then:", style="green")
    output.show(render_steps(steps))
    output.result({"node_id": settings.node_id, "done": True, "notes": notes, "steps": steps})


def ignore_restore(settings: Settings, cluster_id: str, options: dict[str, Any], output: Output) -> None:
    with open_directory(settings) as storage:
        restores = load_restores(storage, cluster_id)
        if restores:
            question = (
                f"Let {settings.node_id} serve the old cluster again? While the cluster that was restored on "
                f"{restores[-1].node_id} runs too, each accepts writes that the other never gets."
            )
            confirm(output, question, options)
            save_restores(storage, [msgspec.structs.replace(each, is_ignored=True) for each in restores])
        else:
            output.line(f"{settings.node_id} has found no restore, so there is nothing to ignore.")
    steps = [raft_step(settings.node_id, "run")]
    output.line("Then:", style="green")
    output.show(render_steps(steps))
    ignored = [each.new_cluster_id for each in restores]
    output.result({"node_id": settings.node_id, "done": True, "ignored": ignored, "steps": steps})


def refuse_if_alive(plan: Plan, settings: Settings, timeout: float) -> None:
    """Raise SurvivorError if a lost member may be running at its address in the log or in MEMBERS."""
    lost = [(node_id, plan.configuration.servers[node_id].address) for node_id in plan.lost]
    moved = [(node_id, settings.members[node_id]) for node_id in plan.lost if node_id in settings.members]
    for node_id, address in dict.fromkeys(lost + moved):
        try:
            status = fetch_status(settings, address, timeout=timeout)
        except (RaftlogError, OSError) as error:
            if not failure_of(error).may_be_gone:
                raise SurvivorError(
                    f"{node_id} may not be gone: {error}. Stop whatever listens at {address}, or its host, first."
                ) from error
            continue
        if status.node_id == node_id and status.cluster_id == plan.configuration.cluster_id:
            raise SurvivorError(
                f"{node_id} is not gone: it responds at {address}. Start this node too and check `raft status`. "
                f"Otherwise, stop {node_id} permanently or pass it as a --survivor."
            )


def refuse_unusable_database(settings: Settings) -> None:
    """Raise SurvivorError if the database cannot serve, because the new cluster has no peer to copy another from."""
    found = inspect_database(settings.database)
    with closing(open_for_reading(settings.data_dir)) as log:
        base_index = log.base.index
    elsewhere = "recover on another survivor without naming this one, or restore a backup with `raft restore`"
    if found.applied_index < base_index:
        raise SurvivorError(
            f"the database of {settings.node_id} has applied entry {found.applied_index}, but its log begins after "
            f"entry {base_index}. If its node was installing a snapshot, let it finish. Otherwise, {elsewhere}"
        )
    if found.diverged:
        remedy = "Rebuild it from the log with `raft repair --database` first"
        if base_index:
            remedy = f"Either accept its rows as they are with `raft init --adopt`, {elsewhere}"
        raise SurvivorError(f"the database of {settings.node_id} has diverged ({found.diverged}). {remedy}")


def show(plan: Plan, output: Output) -> None:
    survivors = [plan.survivor, *plan.others]
    rows = [
        (each.node_id, each.last_index, each.last_term, utc(each.last_log_time), each.current_term, role(plan, each))
        for each in survivors
    ]
    columns = ["survivor", "last entry", "entry term", "log time", "current term", "after recovery"]
    output.show(table(columns, rows, title=f"cluster {plan.survivor.cluster}, id {plan.configuration.cluster_id}"))
    output.line(f"Permanently lost: {', '.join(plan.lost)}")
    output.line(what_may_be_lost(plan), style="yellow" if plan.may_lose else None)


def what_may_be_lost(plan: Plan) -> str:
    if not plan.may_lose:
        return "No acknowledged write is lost, because every majority included one of these survivors."
    survivor = plan.survivor
    text = (
        f"May be lost: any write acknowledged after entry {survivor.last_index} ({utc(survivor.last_log_time)}), "
        f"because {', '.join(plan.lost)} could commit without these survivors."
    )
    if plan.later_term:
        text += f" A later election (term {plan.later_term}) was seen, so another leader may have accepted writes."
    return text


def role(plan: Plan, survivor: Survivor) -> str:
    return "initially the only voter" if survivor is plan.survivor else "joins with an empty data directory"


def next_steps(local: Survivor, others: list[Survivor]) -> list[Step]:
    here = local.node_id
    steps = [raft_step(here, "run")]
    for survivor in others:
        server = (survivor.configuration.servers | local.configuration.servers).get(survivor.node_id)
        address = server.address if server else "ADDRESS"
        steps += [raft_step(survivor.node_id, "recover --rejoin"), raft_step(survivor.node_id, "run")]
        steps.append(raft_step(here, f"add {survivor.node_id} {address}"))
    return steps


def as_data(plan: Plan) -> dict[str, Any]:
    return {
        "survivor": msgspec.to_builtins(plan.survivor),
        "others": [msgspec.to_builtins(other) for other in plan.others],
        "lost": list(plan.lost),
        "may_lose": plan.may_lose,
        "later_term": plan.later_term,
    }
