"""A task that does nothing, and one that waits for its programs until its time limit."""

import subprocess
from typing import Final

from django.tasks import task

from raftlog.contrib.tasks import repeatable

TIME_LIMIT: Final = 1  # seconds


@task
@repeatable()
def remind() -> None:
    pass


@task
@repeatable(time_limit=TIME_LIMIT)
def wait_for_programs(count: int) -> None:
    subprocess.run(["sh", "-c", f"for each in $(seq {count}); do sleep {5 * TIME_LIMIT} & done; wait"], check=True)
