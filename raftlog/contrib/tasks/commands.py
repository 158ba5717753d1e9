"""The periodic command that retries and settles the tasks with `@repeatable`."""

from raftlog.commands.decorator import command
from raftlog.contrib.tasks.settling import MAX_SETTLED, settle
from raftlog.contrib.tasks.unfinished import find_unfinished, retry_with_backoff


# With this app's label in its name, it would count as a system command, although it may import the project's code.
@command(cron="* * * * *", time_zone="UTC", name="raftlog.retry_tasks")
def retry_tasks() -> int:
    """Put the unfinished tasks that have attempts left back in the queue, and return their number.

    For those that have used up their attempts, schedule their `on_exhausted` command.
    """
    unfinished = find_unfinished()
    if settle(unfinished.to_settle) == MAX_SETTLED:
        retry_tasks.using(schedule_key="more to settle").schedule()
    return retry_with_backoff(unfinished.retryable)
