"""Subcommand output: tables, lines and progress bars for people, or a single JSON object for scripts."""

import contextlib
import io
import json
import shutil
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.padding import Padding
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    TaskProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from raftlog.django_internals.management import raw_stream
from raftlog.operations.status.conditions import STOP
from raftlog.operations.status.sections import Found, Step
from raftlog.utils import clock, hints
from raftlog.utils.terminal import escape_controls
from raftlog.utils.times import format_log_time

UNLIMITED_WIDTH: Final = 1_000  # columns; enough to measure any table at its natural width
# Minimum seconds between two lines of progress outside a terminal.
NEW_STEP_INTERVAL: Final = 2.0
SAME_STEP_INTERVAL: Final = 10.0

# The columns that are shown beside a progress bar.
type Counts = tuple[Callable[[], ProgressColumn], ...]
BYTES: Final[Counts] = (DownloadColumn, TimeRemainingColumn)
ITEMS: Final[Counts] = (MofNCompleteColumn,)
PERCENT: Final[Counts] = (TaskProgressColumn, TimeElapsedColumn)


def for_terminal(text: str) -> str:
    """Return a text as subcommands print it: without control characters, and with the program that fits."""
    return escape_controls(hints.for_playground(text))


class EscapingConsole(Console):
    """Sends a terminal no control sequence except rich's own, whatever is rendered."""

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterator[Segment]:
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(for_terminal(segment.text), segment.style)


class Output:
    """The output of one subcommand. result() prints only with `as_json`; line() and show() only otherwise."""

    def __init__(self, stream: Any, errors: Any = None, *, as_json: bool = False) -> None:
        self.stream = raw_stream(stream)
        self.errors = errors
        self.as_json = as_json
        self.console = EscapingConsole(file=self.stream, highlight=False)

    @property
    def is_terminal(self) -> bool:
        return not self.as_json and self.console.is_terminal

    def line(self, text: str = "", style: str | None = None) -> None:
        """Print a line without wrapping it, however narrow the terminal is."""
        if not self.as_json:
            self.console.print(text, style=style, markup=False, soft_wrap=True)
            self.stream.flush()

    def show(self, renderable: RenderableType) -> None:
        """Print a table or another rich renderable. Outside a terminal, the output takes the width it needs."""
        if self.as_json:
            return
        if self.console.is_terminal:
            self.console.print(renderable, crop=False)  # a command to be copied may be wider than the terminal
        else:
            self.stream.write(_as_text(renderable, max(160, shutil.get_terminal_size().columns)) + "\n")
        self.stream.flush()

    def note(self, text: str) -> None:
        """Write to standard error, for subcommands that leave standard output to a child process."""
        self.errors.write(for_terminal(text))

    @contextlib.contextmanager
    def progress(self, what: str, *, counts: Counts = BYTES) -> Iterator[Callable[..., None]]:
        """Yield a callback that takes (done, total) and an optional new label.

        A terminal shows a progress bar. Elsewhere, work that takes long prints a line from time to time.
        """
        if not self.is_terminal:
            yield self._progress_lines(what)
            return
        columns = (TextColumn("{task.description}"), BarColumn(), *(column() for column in counts))
        with Progress(*columns, console=self.console, transient=True) as progress:
            task = progress.add_task(what, total=None)
            yield lambda done, total, text=what: progress.update(task, completed=done, total=total, description=text)

    def _progress_lines(self, what: str) -> Callable[..., None]:
        printed, printed_at = None, clock.monotonic()

        def on_progress(done: int, total: int | None, text: str = what) -> None:
            nonlocal printed, printed_at
            if clock.monotonic() >= printed_at + (SAME_STEP_INTERVAL if text == printed else NEW_STEP_INTERVAL):
                printed, printed_at = text, clock.monotonic()
                self.line(f"{text}: {100 * done // total} %" if total else f"{text}: {done:,}" if done else text)

        return on_progress

    def result(self, value: Any) -> None:
        """Print the complete result as JSON."""
        if self.as_json:
            self.stream.write(hints.for_playground(json.dumps(value, default=str)) + "\n")
            self.stream.flush()


def table(columns: Sequence[str], rows: Sequence[Sequence[Any]], title: str = "") -> Table:
    """Return a table for the terminal. Numbers are right-aligned, None shows as a dash, and a boolean as yes or no."""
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
    """A table that splits in two before column `at` if the terminal is too narrow. Both keep the first column."""

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[Any]], at: int) -> None:
        self._whole = table(columns, rows)
        self._parts = (
            table(columns[:at], [row[:at] for row in rows]),
            table([columns[0], *columns[at:]], [[row[0], *row[at:]] for row in rows]),
        )

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        width = console.measure(self._whole, options=options.update(width=UNLIMITED_WIDTH)).maximum
        yield from [self._whole] if width <= options.max_width else self._parts


def utc(microseconds: int) -> str:
    """Format a time given in microseconds since the epoch. 0 means unknown."""
    return format_log_time(microseconds) if microseconds else "–"


def shown(value: Any) -> str:
    if value is None:
        return "–"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:,.3g}" if abs(value) < 100 else f"{value:,.0f}"
    # A table measures its cells before the console would escape them.
    return f"{value:,}" if isinstance(value, int) else for_terminal(str(value))


# Conditions (operations/status/conditions.py): the description, followed by the commands that fix the problem


def render_condition(condition: Found) -> RenderableType:
    """Render a result of describe_condition(). Each command gets its own line for copying."""
    heading = " ".join(filter(None, [condition.node_id, condition.text]))
    lines: list[RenderableType] = [Text(heading, style="yellow")]
    if condition.advice:
        lines.append(Padding(Text(condition.advice), (0, 0, 0, 2)))
    return Group(*lines, render_steps(condition.steps))


def render_steps(steps: Sequence[Step]) -> RenderableType:
    lines: list[RenderableType] = []
    for host, on_host in groupby(steps, key=lambda step: step["on"]):
        lines.append(Text(f"  on {host}:", style="dim"))
        for step in on_host:  # a step that is not a command is printed as a shell comment
            text = f"    {'# ' if step['run'] == STOP else ''}{step['run']}"
            lines.append(Text(text, no_wrap=True, overflow="ignore"))
    return Group(*lines)


def in_plain_text(condition: Found) -> str:
    """Render a condition as unwrapped plain text, for an error message."""
    return _as_text(render_condition(condition), 100_000, soft_wrap=True)  # rich crops indented text at the width


def _as_text(renderable: RenderableType, width: int, *, soft_wrap: bool = False) -> str:
    console = EscapingConsole(file=io.StringIO(), width=width, highlight=False)
    with console.capture() as captured:
        console.print(renderable, soft_wrap=soft_wrap)
    return "\n".join(line.rstrip() for line in captured.get().splitlines())
