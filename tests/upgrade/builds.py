"""The builds of raftlog: the releases, which come from git, and the working tree."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests import services

ROOT = Path(__file__).parents[2]
RELEASED_COMMIT = "b54a1191"  # 0.3.0
# These are upgraded with all nodes stopped.
EARLIER_COMMITS = {"format 0": "8f8d0482", "format 1": "8ca889ed", "format 2": "a9864672"}


@dataclass(frozen=True)
class Build:
    name: str
    directory: Path  # contains the package `raftlog`

    def environment(self, base):
        """Return the environment `base`, changed so that a process imports this build."""
        return base | {"PYTHONPATH": os.pathsep.join([str(self.directory), base["PYTHONPATH"]])}


WORKING_TREE = Build("new", ROOT)


def extract_release(directory, *other_paths, commit=RELEASED_COMMIT):
    """Write the released package and these other files of the release into `directory`, and return its build."""
    command = [services.program("git"), "-C", ROOT, "archive", commit, "raftlog", *other_paths]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        services.missing(
            f"the released commit {commit} is missing: use a clone with its whole history\n"
            + archive.stderr.decode(errors="replace")
        )
    subprocess.run([services.program("tar"), "-x", "-C", directory], input=archive.stdout, check=True)
    return Build("old", directory)
