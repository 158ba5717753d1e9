"""Runs `manage.py` in a process that has already imported Django, which halves the time of a short command.

Each command still gets a process of its own, with its own environment, and imports raftlog and the project itself.
Nodes never start this way, and neither do the commands of README and the tutorial.
"""

import atexit
import contextlib
import gc
import importlib
import json
import os
import runpy
import select
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

# None of these reads the settings when it is imported.
PRELOADED = (
    *("django.contrib.admin", "django.contrib.auth.hashers", "django.core.handlers.asgi", "django.core.handlers.wsgi"),
    *("django.core.management.commands.migrate", "django.db.backends.sqlite3.base", "django.views.debug"),
    *("ctypes", "msgspec", "rich.progress", "rich.table", "ssl", "websockets.client"),
)

_idle: list[subprocess.Popen] = []  # a server runs one command at a time


def run(command, environment, *, timeout):
    """Like subprocess.run() for `python -m django …` or `python manage.py …`. `stdout` includes standard error."""
    try:
        server = _idle.pop()
    except IndexError:
        server = subprocess.Popen(
            [sys.executable, "-u", "-P", __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )
    with tempfile.TemporaryDirectory() as name:
        server.stdin.write(json.dumps([command[1:], environment, os.getcwd(), name]).encode() + b"\n")
        pid, has_ended = int(server.stdout.readline()), False
        try:
            has_ended = bool(select.select([server.stdout], [], [], timeout)[0])
        finally:
            if not has_ended:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            code = int(server.stdout.readline())
            _idle.append(server)
        output = Path(name, "output").read_text(errors="replace")
    if not has_ended:
        raise subprocess.TimeoutExpired(command, timeout, output)
    return subprocess.CompletedProcess(command, code, output)


@atexit.register
def _stop_servers():
    for server in _idle:
        server.communicate()


def _serve():
    """Fork for each request. Returns the request in the child, and exits in the server once its input ends."""
    for line in open(0, "rb", closefd=False):  # noqa: SIM115
        if not (pid := os.fork()):
            return json.loads(line)
        os.write(1, b"%d\n" % pid)
        os.write(1, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    sys.exit()


def _execute(arguments, environment, directory, files):
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(Path(files, "output"), os.O_WRONLY | os.O_CREAT), 1)
    os.dup2(1, 2)
    os.chdir(directory)
    before = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:] = [*environment["PYTHONPATH"].split(os.pathsep), *(path for path in sys.path if path not in before)]
    importlib.invalidate_caches()
    if arguments[0] == "-m":
        sys.argv, sys.path[:0] = arguments[1:], [directory]
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv, sys.path[:0] = arguments, [os.path.dirname(arguments[0])]
        runpy.run_path(arguments[0], run_name="__main__")


if __name__ == "__main__":
    for module in PRELOADED:
        importlib.import_module(module)
    gc.freeze()  # or each collection in a child would copy the memory of all modules
    _execute(*_serve())
