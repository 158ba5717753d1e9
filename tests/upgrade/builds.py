"""The two builds of raftlog: the last release, which comes from git, and the working tree."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests import services

ROOT = Path(__file__).parents[2]
RELEASED_COMMIT = "8ca889ed"  # 0.1.0


@dataclass(frozen=True)
class Build:
    name: str
    directory: Path  # contains the package `raftlog`

    def environment(self, base):
        """Return the environment `base`, changed so that a process imports this build."""
        return base | {"PYTHONPATH": os.pathsep.join([str(self.directory), base["PYTHONPATH"]])}


WORKING_TREE = Build("new", ROOT)


def extract_release(directory, *other_paths):
    """Write the released package and these other files of the release into `directory`, and return its build."""
    command = [services.program("git"), "-C", ROOT, "archive", RELEASED_COMMIT, "raftlog", *other_paths]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        services.missing(
            f"the released commit {RELEASED_COMMIT} is missing: use a clone with its whole history\n"
            + archive.stderr.decode(errors="replace")
        )
    subprocess.run([services.program("tar"), "-x", "-C", directory], input=archive.stdout, check=True)
    return Build("old", directory)
