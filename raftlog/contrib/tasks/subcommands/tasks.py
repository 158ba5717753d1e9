"""List, retry or discard the tasks that have used up their attempts, or whose code is missing.

--retry and --discard apply to all tasks that would be listed. A task's arguments and traceback are in the admin of
django-tasks-db. Without either option, this also counts the tasks that no worker takes.

examples:
  manage.py raft tasks
  manage.py raft tasks --retry                                   give each of them one more attempt
  manage.py raft tasks --retry --task shop.tasks.send_receipt
  manage.py raft tasks --discard 0b8f6c1e-6f0b-4c53-9d0a-3f1c2a7e5d44
"""

from itertools import batched
from typing import Any, Final
from uuid import UUID

from django.core.management.base import CommandError, CommandParser
from django.db.models import Count, Q, QuerySet

from raftlog.contrib.tasks.declared import declared_paths
from raftlog.contrib.tasks.requirements import require_app, task_model
from raftlog.contrib.tasks.unfinished import MAX_RETRIED, find_unfinished, requeue
from raftlog.contrib.tasks.waiting import QUEUE_FIELDS, find_waiting
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.options import select_name
from raftlog.management.output import Output, table

FRESH_READS = True
SHOWN: Final = 50  # --json lists all


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("ids", nargs="*", type=UUID, metavar="ID", help="only these tasks")
    parser.add_argument("--task", metavar="NAME", help="only the tasks of the function with this name or dotted path")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--retry", action="store_true", help="give the tasks one more attempt")
    action.add_argument("--discard", action="store_true", help="delete the tasks")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    require_app()
    selection = _selection(options)
    unfinished = find_unfinished()
    tasks = (unfinished.exhausted | unfinished.unknown).filter(selection)
    rows = _describe(tasks)
    ids = [row["id"] for row in rows]
    if missing := sorted(set(map(str, options["ids"])) - set(ids)):
        raise CommandError(f"Task {missing[0]} is not among those that `manage.py raft tasks` lists.")
    # Only the listed tasks are changed, although more may fail during the prompt.
    batches = [tasks.filter(pk__in=batch) for batch in batched(ids, MAX_RETRIED)]
    if options["retry"]:
        count = sum(map(requeue, batches))
        output.result({"retried": count})
        output.line(f"Returned {count} task(s) to the queue.", style="green")
        return
    if options["discard"]:
        _show(rows, output)
        if rows:
            confirm(output, f"Delete {len(rows)} task(s)? They will never run.", options)
        count = sum(batch.delete()[0] for batch in batches)
        output.result({"discarded": count})
        output.line(f"Deleted {count} task(s).", style="green")
    else:
        _list(rows, _count_waiting(find_waiting().filter(selection)), output)


def _selection(options: dict[str, Any]) -> Q:
    selection = Q()
    if given := options["task"]:
        stored = task_model().objects.order_by().values_list("task_path", flat=True).distinct()
        selection &= Q(task_path=select_name([*stored, *declared_paths(given)], given, option="--task", kind="task"))
    if options["ids"]:
        selection &= Q(pk__in=options["ids"])
    return selection


def _count_waiting(tasks: QuerySet[Any]) -> list[dict[str, Any]]:
    counted = tasks.values_list(*QUEUE_FIELDS, "task_path").annotate(Count("pk"))
    return [
        {"backend": backend, "queue": queue, "task": path, "count": count}
        for backend, queue, path, count in sorted(counted)
    ]


def _list(rows: list[dict[str, Any]], waiting: list[dict[str, Any]], output: Output) -> None:
    if not waiting:
        _show(rows, output)
        output.result({"tasks": rows})
        return
    if rows:
        _show(rows, output)
    output.line("No worker takes these tasks. Start `manage.py db_worker` with their --queue-name and --backend:")
    _show(waiting, output)
    output.result({"tasks": rows, "waiting": waiting})


def _describe(tasks: QuerySet[Any]) -> list[dict[str, Any]]:
    columns = ("pk", "task_path", "worker_ids", "status", "exception_class_path")
    return [
        {
            "id": str(pk),
            "task": path,
            "attempts": len(worker_ids),
            "error": exception if status == "FAILED" else "the worker did not finish",
        }
        for pk, path, worker_ids, status, exception in tasks.order_by("enqueued_at").values_list(*columns)
    ]


def _show(rows: list[dict[str, Any]], output: Output) -> None:
    if not rows:
        output.line("No task needs attention.")
        return
    output.show(table(list(rows[0]), [list(map(str, row.values())) for row in rows[:SHOWN]]))
    if len(rows) > SHOWN:
        output.line(f"and {len(rows) - SHOWN:,} more")
