"""Shares one terminal between the prompt, the output of the nodes, and a subcommand that asks questions."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from raftlog.utils.terminal import escape_controls

try:
    import readline
except ImportError:  # some builds of Python lack it
    readline = None  # type: ignore[assignment]

PROMPT: Final = "> "
_ERASE_LINE: Final = "\r\x1b[K"


class Terminal:
    """Writes lines to the terminal, and reads commands from it. Thread-safe."""

    def __init__(self) -> None:
        self.is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
        self._lock = threading.RLock()  # held while writing, and while a subcommand has the terminal
        self._is_at_prompt = False

    def complete_with(self, completer: Callable[[str, int], Any]) -> None:
        if readline and self.is_interactive:
            readline.set_completer(completer)
            readline.set_completer_delims(" ")  # a subcommand may have a hyphen
            is_libedit = "libedit" in (readline.__doc__ or "")
            readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")

    def print(self, line: str) -> None:
        """Write a line above the prompt and whatever has been typed."""
        text = escape_controls(line) + "\n"
        with self._lock, suppress(OSError):  # the terminal may have been closed
            if self._is_at_prompt:
                text = _ERASE_LINE + text + PROMPT + (readline.get_line_buffer() if readline else "")
            sys.stdout.write(text)
            sys.stdout.flush()

    def read_line(self) -> str:
        """Return the next command. Raises EOFError."""
        if not self.is_interactive:
            # Without a buffer, so that a subcommand finds the answer to its question.
            with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as raw:
                if line := raw.readline():
                    return line.decode(errors="replace")
            raise EOFError
        self._is_at_prompt = True
        try:
            return input(f"\x01{_ERASE_LINE}\x02{PROMPT}")  # another thread may just have drawn the prompt
        finally:
            self._is_at_prompt = False

    @contextmanager
    def exclusively(self) -> Iterator[None]:
        """Hold back the other threads' lines."""
        with self._lock:
            yield
