"""Commands print a table for people or one JSON object for scripts, never both."""

import io
import json

import pytest
from django.core.management import CommandError, call_command
from rich.text import Text

from raftlog.management.output import Output, shown, table


def test_people_get_lines_and_tables():
    stream = io.StringIO()
    output = Output(stream)
    output.line("hello [not markup]")
    output.show(table(["node", "lag"], [["a", 1200], ["b", None]]))
    output.result({"x": 1})
    lines = stream.getvalue().splitlines()
    assert lines[0] == "hello [not markup]"
    assert lines[1].split() == ["node", "lag"]
    assert lines[2].split() == ["a", "1,200"]
    assert lines[3].split() == ["b", "–"]
    assert len(lines) == 4


def test_scripts_get_one_json_object():
    stream = io.StringIO()
    output = Output(stream, as_json=True)
    output.line("hello")
    output.show(table(["a"], [["b"]]))
    output.result({"x": 1})
    assert json.loads(stream.getvalue()) == {"x": 1}


def test_long_lines_are_not_wrapped():
    stream = io.StringIO()
    Output(stream).line("x" * 500)
    assert stream.getvalue() == "x" * 500 + "\n"


def test_values_are_shown_for_people():
    assert [shown(value) for value in (None, True, 12345, 0.125, 1234.5, "x")] == [
        "–",
        "yes",
        "12,345",
        "0.125",
        "1,234",
        "x",
    ]


def test_brackets_in_a_table_are_not_markup():
    stream = io.StringIO()
    Output(stream).show(table(["error"], [["no file [/srv/a] in list[int]"]]))
    assert stream.getvalue().splitlines()[1] == "no file [/srv/a] in list[int]"


def test_long_work_prints_a_line_from_time_to_time_outside_a_terminal(monkeypatch):
    stream, now = io.StringIO(), 0
    monkeypatch.setattr("raftlog.utils.clock.monotonic", lambda: now)
    with Output(stream).progress("copy") as on_progress:
        for now in range(20):
            on_progress(now, 20, *["verify"] * (now >= 15))
    assert stream.getvalue().splitlines() == ["copy: 10 %", "copy: 60 %", "verify: 75 %"]


@pytest.mark.parametrize("is_terminal", [True, False])
def test_control_characters_are_escaped_however_they_are_printed(is_terminal):
    stream, text = io.StringIO(), "\x1b[35mé\x9b35m"
    stream.isatty = lambda: is_terminal
    output = Output(stream, stream)
    output.line(text, style="bold")
    output.show(table(["name"], [[text]]))
    output.show(Text(text))
    output.note(text)
    assert stream.getvalue().count(r"\x1b[35mé\x9b35m") == 4


def test_control_characters_are_escaped_in_an_error(monkeypatch):
    def run(options, output):
        raise CommandError("no lock \x1b[35m")

    monkeypatch.setattr("raftlog.management.raft.log.run", run)
    with pytest.raises(CommandError, match=r"no lock \\x1b"):
        call_command("raft", "log")
