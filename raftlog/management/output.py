"""The output of verbs: tables, lines and progress bars for people, one JSON object for scripts."""

from __future__ import annotations

import contextlib
import io
import json
import shutil
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, Final, TextIO

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.padding import Padding
from rich.progress import BarColumn, DownloadColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table
from rich.text import Text

from raftlog.cluster.conditions import STOP

MEASURED: Final = 1_000  # columns of a terminal in which every table has its full width


class Output:
    """Prints for one verb, on its thread. result() prints only with `as_json`; line() and show() only without."""

    def __init__(self, stream: Any, errors: Any = None, *, as_json: bool = False) -> None:
        self.stream: TextIO = getattr(stream, "_out", stream)  # Django's OutputWrapper adds newlines of its own
        self.errors = errors
        self.as_json = as_json
        self.console = Console(file=self.stream, highlight=False)

    @property
    def is_terminal(self) -> bool:
        return not self.as_json and self.console.is_terminal

    def line(self, text: str = "", style: str | None = None) -> None:
        """A line for people, kept whole however narrow the terminal is."""
        if not self.as_json:
            self.console.print(text, style=style, markup=False, soft_wrap=True)
            self.stream.flush()

    def show(self, renderable: RenderableType) -> None:
        """A table or another thing of rich, for people. Outside a terminal it takes the width that it needs."""
        if self.as_json:
            return
        if self.console.is_terminal:
            self.console.print(renderable, crop=False)  # a command that is to be copied may be longer than a line
        else:
            self.stream.write(_as_text(renderable, max(160, shutil.get_terminal_size().columns)) + "\n")
        self.stream.flush()

    def note(self, text: str) -> None:
        """A line on standard error, for verbs that leave standard output to the command that they run."""
        self.errors.write(text)

    @contextlib.contextmanager
    def progress(self, what: str, *, in_bytes: bool = True) -> Iterator[Callable[..., None]]:
        """A bar on a terminal, nothing elsewhere. Gives a function that takes (done, total), and a new text if any."""
        counts = (DownloadColumn(), TimeRemainingColumn()) if in_bytes else (MofNCompleteColumn(),)
        columns = (TextColumn("{task.description}"), BarColumn(), *counts)
        with Progress(*columns, console=self.console, disable=not self.is_terminal, transient=True) as progress:
            task = progress.add_task(what, total=None)
            yield lambda done, total, text=what: progress.update(task, completed=done, total=total, description=text)

    def result(self, value: Any) -> None:
        """The whole answer, for scripts."""
        if self.as_json:
            self.stream.write(json.dumps(value, default=str) + "\n")
            self.stream.flush()


def table(columns: Sequence[str], rows: Sequence[Sequence[Any]], title: str = "") -> Table:
    """Numbers are right-aligned; None shows as a dash, a boolean as yes or no."""
    made = Table(
        title=title or None,
        title_justify="left",
        box=None,
        pad_edge=False,
        header_style="bold",
        show_header=any(columns),
    )
    for position, column in enumerate(columns):
        numbers = any(isinstance(row[position], (int, float)) and not isinstance(row[position], bool) for row in rows)
        made.add_column(column, justify="right" if numbers else "left", overflow="fold")
    for row in rows:
        made.add_row(*(Text(shown(value)) for value in row))  # in a str, rich would take [brackets] for markup
    return made


class Foldable:
    """One table where the terminal is wide enough for it, else two, cut before column `at`; both name the rows."""

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[Any]], at: int) -> None:
        self._whole = table(columns, rows)
        self._parts = (
            table(columns[:at], [row[:at] for row in rows]),
            table([columns[0], *columns[at:]], [[row[0], *row[at:]] for row in rows]),
        )

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        fits = console.measure(self._whole, options=options.update(width=MEASURED)).maximum <= options.max_width
        yield from [self._whole] if fits else self._parts


def utc(microseconds: int) -> str:
    """A moment, given in microseconds since the epoch. 0: it is not known."""
    return datetime.fromtimestamp(microseconds / 1e6, UTC).strftime("%Y-%m-%d %H:%M:%S UTC") if microseconds else "–"


def shown(value: Any) -> str:
    if value is None:
        return "–"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:,.3g}" if abs(value) < 100 else f"{value:,.0f}"
    return f"{value:,}" if isinstance(value, int) else str(value)


# Conditions (cluster/conditions.py): the words, then the commands that mend them


def in_words(condition: dict[str, Any]) -> RenderableType:
    """A condition, as describe_condition() gives it. Each command has a line of its own, so that it can be copied."""
    said = " ".join(filter(None, [condition["node_id"], condition["text"]]))
    lines: list[RenderableType] = [Text(said, style="yellow")]
    if condition["advice"]:
        lines.append(Padding(Text(condition["advice"]), (0, 0, 0, 2)))
    return Group(*lines, steps_in_words(condition["steps"]))


def steps_in_words(steps: Sequence[dict[str, str]]) -> RenderableType:
    lines: list[RenderableType] = []
    for host, on_host in groupby(steps, key=lambda step: step["on"]):
        lines.append(Text(f"  on {host}:", style="dim"))
        for step in on_host:  # a step that is no command is a comment to a shell
            text = f"    {'# ' if step['run'] == STOP else ''}{step['run']}"
            lines.append(Text(text, no_wrap=True, overflow="ignore"))
    return Group(*lines)


def in_plain_text(condition: dict[str, Any]) -> str:
    """A condition as in_words() shows it, but as text with unbroken lines, for an error message."""
    return _as_text(in_words(condition), 100_000, soft_wrap=True)  # rich cuts indented text at the width


def _as_text(renderable: RenderableType, width: int, *, soft_wrap: bool = False) -> str:
    console = Console(file=io.StringIO(), width=width, highlight=False)
    with console.capture() as captured:
        console.print(renderable, soft_wrap=soft_wrap)
    return "\n".join(line.rstrip() for line in captured.get().splitlines())
