"""After a majority is gone for good: begin a new cluster with the log of a survivor.

Use this verb only if the other hosts will never come back. If a majority can be started, start it instead. Stop the
nodes of all survivors first. Without --execute nothing is changed. The verb then shows what each survivor has, what
may be lost, and what would be done.

The survivor with the newest log becomes the only voter, under a new cluster id. Then the other survivors join with
an empty folder. Nodes of the old cluster that come back are refused, since they have the old id. They can join in
the same way.

examples:
  manage.py raft recover --report > b.json                 on b: what its folder has; copy it to a
  manage.py raft recover --survivor b.json                 on a: a dry run
  manage.py raft recover --survivor b.json --execute       on a: asks, then does it; then `raft run`
  manage.py raft recover --rejoin                          on b: sets folder and database aside; then `raft run`
  manage.py raft add b ws://10.0.0.2:8000                  on a
"""

from __future__ import annotations

from typing import Any

import msgspec
from django.core.management.base import CommandParser

from raftlog.backup.empty import move_aside
from raftlog.backup.losses import rows_that_no_member_has
from raftlog.backup.recover import Plan, carry_out, make_plan
from raftlog.cluster.ask import fetch_status
from raftlog.cluster.conditions import raft_step
from raftlog.cluster.survivors import Survivor, SurvivorError, encode_report, read, read_directory
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.confirm import add_confirm_arguments, confirm, confirm_loss, refuse_running_node
from raftlog.management.output import Output, steps_in_words, table, utc


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--survivor",
        action="append",
        default=[],
        metavar="PATH",
        help="another survivor: its DATA_DIR or a copy of it, or a report of --report; may be repeated",
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--report", action="store_true", help="print what this node's folder has, as JSON")
    what.add_argument("--execute", action="store_true", help="do it, after asking")
    what.add_argument(
        "--rejoin", action="store_true", help="set this host's folder and database aside, so that it can be added"
    )
    add_confirm_arguments(parser)
    parser.add_argument(
        "--timeout", type=float, default=2.0, help="seconds to wait whether a lost member answers (default: 2)"
    )


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    refuse_running_node(settings)
    if options["rejoin"]:
        rejoin(settings, options, output)
        return
    local = read_directory(settings.data_dir)
    if options["report"]:
        output.stream.write(encode_report(local) + "\n")
        return
    others = [read(path) for path in options["survivor"]]
    if options["execute"] and local.configuration.recovered_from and local.configuration_index == local.last_index:
        # An earlier run has written its last step, and may have been killed before it could say so.
        output.line(f"Already done: the new cluster's id is {local.cluster_id}. Then:", style="green")
        output.show(steps_in_words(steps := next_steps(local, others)))
        output.result({"done": True, "cluster_id": local.cluster_id, "steps": steps})
        return
    plan = make_plan(local, others)
    refuse_if_alive(plan, settings, options["timeout"])
    show(plan, output)
    answer = as_data(plan) | {"done": False}
    if not options["execute"]:
        output.line("Nothing was changed. With --execute this is done.", style="bold")
    else:
        confirm(output, f"Begin a new cluster without {', '.join(plan.lost)}, for good?", options)
        configuration = carry_out(plan, settings)
        answer |= {"done": True, "cluster_id": configuration.cluster_id}
        output.line(f"Done: the new cluster's id is {configuration.cluster_id}.", style="green")
    output.line("Then:")
    output.show(steps_in_words(steps := next_steps(local, others)))
    output.line(
        f"{', '.join(plan.lost)}, should they come back, are refused: `raft recover --rejoin` there, too, before "
        "their nodes are started. Together they could still serve whoever reaches only them."
    )
    output.result(answer | {"steps": steps})


def rejoin(settings: Settings, options: dict[str, Any], output: Output) -> None:
    question = f"Set the folder and the database of {settings.node_id} aside, so that it can join with nothing?"
    confirm_loss(output, question, rows_that_no_member_has(settings), options)
    notes: list[str] = []
    try:
        move_aside(settings, notes.append)
    finally:  # after an error, too: the folder may have moved
        for note in notes:
            output.line(note)
    member = next((each for each in settings.members if each != settings.node_id), "a member")
    steps = [raft_step(settings.node_id, "run"), raft_step(member, f"add {settings.node_id} {settings.address}")]
    output.line("Then:", style="green")
    output.show(steps_in_words(steps))
    output.result({"node_id": settings.node_id, "done": True, "notes": notes, "steps": steps})


def refuse_if_alive(plan: Plan, settings: Settings, timeout: float) -> None:
    """Raises SurvivorError if a lost member answers, at its address in the log or in MEMBERS."""
    lost = [(node_id, plan.configuration.servers[node_id].address) for node_id in plan.lost]
    moved = [(node_id, settings.members[node_id]) for node_id in plan.lost if node_id in settings.members]
    for node_id, address in dict.fromkeys(lost + moved):
        try:
            status = fetch_status(settings, address, timeout=timeout)
        except (RaftlogError, OSError) as error:
            if "close code" in str(error) or "no answer" in str(error):  # somebody takes connections there
                raise SurvivorError(
                    f"{node_id} may not be gone: {error}. End its process, or turn its host off, first"
                ) from error
            continue
        if status["node_id"] == node_id and status["cluster_id"] == plan.configuration.cluster_id:
            raise SurvivorError(
                f"{node_id} is not gone: it answers at {address}. Start this node, too, and see `raft status`; or stop "
                "it for good, or name it as a --survivor"
            )


def show(plan: Plan, output: Output) -> None:
    survivors = [plan.survivor, *plan.others]
    rows = [
        (each.node_id, each.last_index, each.last_term, utc(each.last_log_time), each.current_term, part(plan, each))
        for each in survivors
    ]
    columns = ["survivor", "last entry", "of term", "log time", "has seen term", "then"]
    output.show(table(columns, rows, title=f"cluster {plan.survivor.cluster}, id {plan.configuration.cluster_id}"))
    output.line(f"lost for good: {', '.join(plan.lost)}")
    output.line(what_may_be_lost(plan), style="yellow" if plan.may_lose else None)


def what_may_be_lost(plan: Plan) -> str:
    if not plan.may_lose:
        return "Nothing that was acknowledged is lost: no majority was without one of these survivors."
    survivor = plan.survivor
    text = (
        f"May be lost: whatever was acknowledged after entry {survivor.last_index}, from "
        f"{utc(survivor.last_log_time)} on. {', '.join(plan.lost)} could commit without these survivors."
    )
    if plan.later_term:
        text += f" An election of term {plan.later_term} was seen later, so somebody may have led and written since."
    return text


def part(plan: Plan, survivor: Survivor) -> str:
    return "the only voter at first" if survivor is plan.survivor else "joins with an empty folder"


def next_steps(local: Survivor, others: list[Survivor]) -> list[dict[str, str]]:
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
