"""The last release reads what the working tree sends. tests/architecture/test_formats.py has the other direction."""

import json
import os
import subprocess
import sys

import pytest

from tests.formats import CURRENT_MESSAGES
from tests.upgrade.builds import extract_release

pytestmark = [pytest.mark.parts, pytest.mark.system]

# Runs in the release, with its own tests/formats. It cannot be sent a type or a request that it does not know.
DECODE = """
import json, sys
from pathlib import Path
import django, msgspec
django.setup()
from tests.formats import requests, samples

directory, decoded = Path(sys.argv[1]), []
types, kinds = samples.types(), requests.by_wire_name()
for name, each in json.loads((directory / "types.json").read_text()).items():
    if name in types and "bytes" in each:
        print("decoding", name, file=sys.stderr)
        msgspec.msgpack.decode(bytes.fromhex(each["bytes"]), type=types[name])
        decoded.append(name)
for name, each in json.loads((directory / "requests.json").read_text()).items():
    if name in kinds:
        print("decoding", name, file=sys.stderr)
        arguments = msgspec.msgpack.decode(bytes.fromhex(each["arguments"]["bytes"]))
        msgspec.convert(arguments, kinds[name]).decode_answer(bytes.fromhex(each["answer"]["bytes"]))
        decoded.append(name)
print(json.dumps({"package": sys.modules["raftlog"].__file__, "decoded": decoded}))
"""


def test_the_last_release_decodes_every_message_that_it_knows(tmp_path):
    extract_release(tmp_path, "tests", "demo_site", "benchmarks")
    environment = os.environ | {"PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "tests.settings"}
    command = [sys.executable, "-c", DECODE, CURRENT_MESSAGES]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-2000:]
    result = json.loads(done.stdout)
    assert result["package"].startswith(str(tmp_path))
    assert {"NodeStatus", "AppendEntries", "status"} <= set(result["decoded"])
