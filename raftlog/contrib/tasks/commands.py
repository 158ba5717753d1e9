"""The periodic command that retries the tasks with `@repeatable`."""

from raftlog.commands.decorator import command
from raftlog.contrib.tasks.unfinished import find_unfinished, retry_with_backoff


# With this app's label in its name, it would count as a system command, although it may import the project's code.
@command(cron="* * * * *", time_zone="UTC", name="raftlog.retry_tasks")
def retry_tasks() -> int:
    """Return unfinished tasks to the queue, and return their number."""
    return retry_with_backoff(find_unfinished().retryable)
