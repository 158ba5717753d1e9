"""Settings of test_plain_node.py: the demo's, and each process records which optional parts it imports."""

import os
import sys
from pathlib import Path

from demo_site.settings import *  # noqa: F403
from raftlog.parts import PARTS

RECORD = Path(os.environ["RAFTLOG_SQLITE_FILE"]).with_name("imported-parts")


class ImportRecorder:
    def find_spec(self, name, path, target=None):
        if name.startswith(tuple(part.package for part in PARTS)):
            with RECORD.open("a") as file:
                file.write(f"{name}\n")


if not RECORD.exists():
    RECORD.touch()
for loaded in list(sys.modules):
    ImportRecorder().find_spec(loaded, None)
sys.meta_path.insert(0, ImportRecorder())
