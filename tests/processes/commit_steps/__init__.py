"""An app that makes a process wait at a step of a commit. A test asks for that through a file on the host."""

from pathlib import Path

from raftlog.utils import clock

# The application waits at the first two. The primary's node waits at the others, when the entry is committed.
STEPS = BEFORE_PREPARE, BEFORE_PROPOSAL, AFTER_PROPOSAL, AFTER_COMMIT_PREPARED = (
    "before PREPARE",
    "before the proposal",
    "after the proposal",
    "after COMMIT PREPARED",
)


class Stop:
    """The first process on the host that reaches the step waits there until the `with` block ends."""

    def __init__(self, host, step):
        self._wanted = host.directory / step
        self._reached = self._wanted.with_suffix(".reached")

    def __enter__(self):
        self._wanted.touch()
        return self

    def __exit__(self, *exc_info):
        self._wanted.unlink(missing_ok=True)
        self._reached.unlink(missing_ok=True)

    def is_reached(self):
        return self._reached.exists()


def wait_if_asked(directory: Path, step: str) -> None:
    try:
        reached = (directory / step).rename(directory / f"{step}.reached")
    except FileNotFoundError:
        return
    while reached.exists():
        clock.sleep(0.005)
