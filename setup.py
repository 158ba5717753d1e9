"""The optional compiled build: `RAFTLOG_COMPILE=1 pip install .` has mypyc translate the modules below into C.

Without the variable this file adds nothing to pyproject.toml. docs/performance.md says what the build is worth.

Rules for a compiled module, of which tests/house checks the first two:
- No class has keywords, such as `frozen=True` of a msgspec.Struct. mypyc drops them without a word.
- No generator expression is kept for later. mypyc may compute it at once.
- No loop is long. A compiled loop keeps the GIL, so heartbeats would wait for its end.
- A class that other modules extend says `@mypyc_attr(allow_interpreted_subclasses=True)`.
- Types are checked at run time, and calls are bound early. So a test with a fake or a patch is marked `interpreted`.
"""

import os
from importlib.util import find_spec

MYPYC = "mypy==2.5.*"
# Folder -> its compiled modules. The others define messages, have long loops, or are seldom used.
COMPILED = {
    "consensus": """append_entries clocks commit heartbeats install_snapshot leases log log_time membership priority
        progress quorum raft reads recovery removal request_vote roles rounds server_state settings timeout_now
        timing""",
    "runtime": """apply_pace consensus_state log_writer measures monitor peer proposals reads server threads
        write_lock write_lock_queue""",
    "storage": "segment segmented_log",
    "transport": "framed_socket frames",
}
PATHS = [f"raftlog/{folder}/{name}.py" for folder, names in COMPILED.items() for name in names.split()]


def options() -> dict[str, object]:
    if os.environ.get("RAFTLOG_COMPILE") != "1":
        return {}
    if find_spec("mypyc") is None:  # pip asks first what the build needs, installs it, and then runs this file again
        return {"setup_requires": [MYPYC, "msgspec"]}
    from mypyc.build import mypycify

    # The build has no types of Django, so mypy reports errors in the compiled modules only.
    arguments = ["--config-file=", "--follow-imports=silent", "--ignore-missing-imports", *PATHS]
    return {"ext_modules": mypycify(arguments, opt_level="1", debug_level="0", group_name="raftlog.compiled")}


if __name__ == "__main__":
    from setuptools import setup

    setup(**options())
