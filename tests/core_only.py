"""Copies the working tree without the optional parts and their tests: `python -m tests.core_only DIRECTORY`.

`.ci/long core-only` runs README's two commands there. A test that is not in a part's own directory, but needs that
part, has the mark `parts` (tiers.py).
"""

import shutil
import subprocess
import sys
from pathlib import Path

from raftlog.parts import PARTS

ROOT = Path(__file__).parents[1]
PACKAGES = (*(part.package for part in PARTS), "raftlog.backends.postgis")


def is_optional(path: str) -> bool:
    """Whether a file is in a part, or is one of its tests. Tests of both engines share PostgreSQL's support modules."""
    directories = [package.removeprefix("raftlog.").replace(".", "/") + "/" for package in PACKAGES]
    if path == "raftlog/routers.py":  # the public module of contrib/beside_default
        return True
    top, _, rest = path.partition("/")
    if not rest.startswith(tuple(directories)):
        return False
    return top == "raftlog" or (top == "tests" and Path(path).name.startswith(("test_", "conftest")))


def copy_core(target: Path) -> None:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for path in subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines():
        if not is_optional(path) and (ROOT / path).exists():
            (target / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / path, target / path)


if __name__ == "__main__":
    copy_core(Path(sys.argv[1]))
