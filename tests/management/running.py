"""Runs a subcommand of `manage.py raft` in the test's process."""

import io

from django.core.management import call_command

MEMBERS = {"a": "ws://127.0.0.1:1001", "b": "ws://127.0.0.1:1002", "c": "ws://127.0.0.1:1003"}


def raft(*arguments):
    """(exit code, what was printed)"""
    output = io.StringIO()
    try:
        call_command("raft", *arguments, stdout=output)
    except SystemExit as exit_:
        return exit_.code, output.getvalue()
    return 0, output.getvalue()
