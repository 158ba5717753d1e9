"""Makes what a process writes independent of this machine's date, name and paths."""

import socket
import traceback

from raftlog.utils import clock
from tests.formats import ROOT


def shift_clock(seconds):
    time_ns = clock._time_ns
    clock._time_ns = lambda: time_ns() + seconds * 1_000_000_000


def anonymize():
    """Client sessions record the host's name, and a failed call keeps its traceback."""
    format_tb = traceback.format_tb

    def with_relative_paths(*arguments, **options):
        return [line.replace(f"{ROOT}/", "") for line in format_tb(*arguments, **options)]

    traceback.format_tb = with_relative_paths
    socket.gethostname = lambda: "example"
