"""A row records a result or an error, and `give_up_on` ends the attempts."""

import pytest

from tests.contrib.tasks.project import run_project

pytestmark = pytest.mark.long("deployment")

JOBS = """
import asyncio, copy, decimal, functools, pickle
from django.tasks import task
from raftlog import command
from raftlog.contrib.tasks import repeatable

calls = []
UNSTORABLE = {
    "decimal": lambda: {"total": decimal.Decimal("12.50")},
    "nan": lambda: float("nan"),
    "key": lambda: {(1, 2): 3},
    "deep": lambda: functools.reduce(lambda inner, _: [inner], range(200_000), []),
    "huge": lambda: "x" * 3_000_000,
}

@command
def undo(kind: str) -> None:
    pass

@task
@repeatable(attempts=1, on_exhausted=undo, give_up_on=[Exception])
def returns(kind):
    calls.append(kind)
    return UNSTORABLE[kind]()

@task
@repeatable
async def returns_later(kind):
    calls.append(kind)
    return UNSTORABLE[kind]()

@task(takes_context=True)
@repeatable
def pickles(context):
    context.task_result.db_result.save(update_fields=["priority"])
    for other in (pickle.loads(pickle.dumps(context.task_result)), copy.deepcopy(context.task_result)):
        assert other.id == context.task_result.id and not {"save", "__getstate__"} & vars(other.db_result).keys()
    return 7

class Declined(Exception):
    pass

def error_of(kind):
    class Stolen(Declined):
        pass

    return {
        "declined": Declined(),
        "subclass": Stolen(),
        "unstorable": Declined("\\0\\ud800" * 2_000_000),
        "group": ExceptionGroup("", [Declined(), ExceptionGroup("", [Stolen()])]),
        "mixed": ExceptionGroup("", [Declined(), OSError()]),
        "other": OSError(),
    }[kind]

@task
@repeatable(give_up_on=[Declined], on_exhausted=undo)
def pay(kind):
    raise error_of(kind)

@task(takes_context=True)
@repeatable(give_up_on=(Declined,))
async def pay_later(context):
    raise error_of("declined" if context.attempt == 2 else "other")

@task
@repeatable(give_up_on=[OSError], time_limit=0.1)
async def hangs():
    await asyncio.sleep(100)
"""
UNDONE = """
from raftlog.apply.metadata.tables import ScheduledCall
undone = ScheduledCall.objects.filter(command="jobs.undo")
"""


@pytest.fixture
def run(tmp_path, database):
    def run(program, settings=""):
        return run_project(tmp_path, JOBS, UNDONE + program, database + settings)

    return run


def test_a_result_that_cannot_be_stored_is_an_error_and_is_neither_retried_nor_compensated(run):
    program = """
import pytest
results = [jobs.returns.enqueue(kind) for kind in jobs.UNSTORABLE] + [jobs.returns_later.enqueue("decimal")]
work()
assert retry_tasks.propose() == 0 and not undone.exists() and raft_tasks("--retry") == {"retried": 0}
assert jobs.calls == [*jobs.UNSTORABLE, "decimal"]
for result in results:
    result.refresh()
    with pytest.raises(ValueError, match="Task failed"):
        result.return_value
    assert "will not run again" in result.errors[0].traceback
assert results[0].errors[0].exception_class is TypeError
"""
    assert "because its result cannot be stored" in run(program, "RAFTLOG['MAX_TRANSACTION_BYTES'] = 2**21")


def test_a_late_result_that_cannot_be_stored_ends_the_retries_but_not_a_success(run):
    run("""
from django.tasks.signals import task_started

for later, expected in (("READY", "FAILED"), ("SUCCESSFUL", "SUCCESSFUL")):
    def freeze(task_result, **kwargs):
        rows.update(status=later)

    rows.all().delete()
    jobs.returns.enqueue("decimal")
    task_started.connect(freeze)
    work()
    assert rows.get().status == expected and retry_tasks.propose() == 0 and not undone.exists()
""")


def test_the_task_result_can_be_pickled(run):
    run("""
import pickle
from django.tasks.signals import task_finished

def keep(task_result, **kwargs):
    jobs.calls.append(pickle.loads(pickle.dumps(task_result)).return_value)

task_finished.connect(keep)
jobs.pickles.enqueue()
work()
assert jobs.calls == [7], rows.get().traceback
""")


def test_a_listed_exception_ends_the_attempts_and_is_compensated_once(run):
    run("""
for kind in ("declined", "subclass", "unstorable", "group", "mixed", "other"):
    jobs.pay.enqueue(kind)
work()
assert [retry_tasks.propose(), retry_tasks.propose()] == [2, 0] and undone.count() == 4
assert {row.task_result.args[0] for row in rows.filter(status="READY")} == {"mixed", "other"}
assert {row.task_result.attempts for row in rows.all()} == {1}
""")


def test_without_on_exhausted_an_operator_decides(run):
    run("""
jobs.pay_later.enqueue()
for retried in (1, 0):
    work()
    assert retry_tasks.propose() == retried
assert count_tasks().exhausted == {"jobs.pay_later": 1} and raft_tasks("--retry") == {"retried": 1}
work()
assert retry_tasks.propose() == 0 and raft_tasks()["tasks"][0]["attempts"] == 3
""")


def test_the_time_limit_is_no_reason_to_give_up(run):
    run("""
jobs.hangs.enqueue()
work()
assert rows.get().exception_class_path == "builtins.TimeoutError" and retry_tasks.propose() == 1
""")
