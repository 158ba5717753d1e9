"""What the commands of the benchmarks share: their options, progress messages and tables."""

import argparse
import os
import platform
import sqlite3
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import django

_STARTED: Final = time.monotonic()


def parser_for(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)


def comma_separated(kind: Callable[[str], Any]) -> Callable[[str], list[Any]]:
    return lambda text: [kind(word) for word in text.split(",")]


def tell(text: str) -> None:
    print(f"[{time.monotonic() - _STARTED:4.0f} s] {text}", file=sys.stderr, flush=True)


def describe_machine() -> str:
    versions = f"Python {platform.python_version()}, Django {django.__version__}, SQLite {sqlite3.sqlite_version}"
    return f"{len(os.sched_getaffinity(0))} cores, load {os.getloadavg()[0]:.1f}; {versions}"


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print an aligned Markdown table."""
    lines = [columns, ["---", *["--:"] * (len(columns) - 1)], *rows]
    widths = [max(map(len, cells)) for cells in zip(*lines, strict=True)]
    print()
    for first, *others in lines:
        print("|", " | ".join([first.ljust(widths[0]), *map(str.rjust, others, widths[1:])]), "|")
