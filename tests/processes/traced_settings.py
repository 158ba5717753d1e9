"""Settings of processes that note each call of a function of raftlog, and write the list when they end."""

import atexit
import json
import os
import sys
import threading
import time
from pathlib import Path

import raftlog
from benchmarks.site.settings import *  # noqa: F403

package = f"{Path(raftlog.__file__).parent}/"
calls = []  # (moment, file, function); any thread appends


def note(frame, event, argument):
    code = frame.f_code
    if code.co_filename.startswith(package):
        calls.append((time.monotonic(), code.co_filename.removeprefix(package), code.co_name))


sys.settrace(note)
threading.settrace(note)
atexit.register(lambda: Path(os.environ["TRACES"], f"{os.getpid()}.trace").write_text(json.dumps(calls)))
