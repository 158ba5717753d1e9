"""No subcommand takes an empty value for an option that was left out."""

import pytest
from django.core.management import CommandError, call_command

from raftlog.management.commands.raft import Command
from raftlog.management.options import refuse_empty
from tests.management.running import raft


@pytest.mark.parts
@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["tasks", "--discard", "--noinput", "--task", ""], "--task"),
        (["restore", "--storage=backups", "--to-time="], "--to-time"),
        (["restore", "--storage=backups", "--backup="], "--backup"),
        (["lock", "nightly", "--once=", "--", "true"], "--once"),
        (["deploy", "--output="], "--output"),
        (["vacuum", "a", ""], "node_id"),
        (["transfer", ""], "node_id"),
    ],
    ids=lambda value: value if isinstance(value, str) else value[0],
)
def test_an_empty_value_is_refused(arguments, named):
    with pytest.raises(CommandError, match=f"^{named} is empty, so nothing was done"):
        raft(*arguments)


def test_so_is_an_empty_keyword_of_call_command():
    with pytest.raises(CommandError, match="--schedule is empty"):
        call_command("raft", "scheduled", schedule="")


def parsers():
    command = Command()
    command.create_parser("manage.py", "raft")
    return command.parsers


def test_no_option_is_empty_by_default():
    assert [
        (name, each.dest) for name, parser in parsers().items() for each in parser._actions if each.default == ""
    ] == []


def test_a_program_may_have_an_empty_argument():
    parser = parsers()["run"]
    options = vars(parser.parse_args(["--", "echo", ""]))
    refuse_empty(parser, options)
    assert options["program"][-1] == ""
