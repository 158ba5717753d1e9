"""Runs `raft log`, and returns its output."""

import io
import json

from django.core.management import call_command

SECOND = 1_000_000
START = 1_767_225_600 * SECOND  # 2026-01-01
SESSION = b"s" * 16


def shown(*arguments):
    output = io.StringIO()
    call_command("raft", "log", *arguments, stdout=output)
    return output.getvalue().splitlines()


def json_shown(*arguments):
    return [json.loads(line) for line in shown("--json", *arguments)]
