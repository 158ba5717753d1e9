"""What the dry run and its worker tell each other, as JSON."""

from typing import Final

import msgspec

OPTION: Final = "--scratch-job"  # of `raft move`, which makes it the worker


class ScratchJob(msgspec.Struct, frozen=True):
    directory: str
    token: str
    pipe: int  # the file descriptor for the worker's lines. The project may print to its standard output


class ScratchProgress(msgspec.Struct, frozen=True, tag=True):
    done: int
    total: int
    step: str


class ScratchResult(msgspec.Struct, frozen=True, tag=True):
    """What went wrong when the scratch databases were migrated. Each item is a sentence for the user."""

    failures: list[str] = []
    warnings: list[str] = []  # what could not be checked or removed


def not_checked(reason: str) -> str:
    return (
        f"Could not check that new databases can be migrated, because {reason}. Run your tests with the new code "
        "before you move."
    )
