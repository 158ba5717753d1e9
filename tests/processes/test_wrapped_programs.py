"""Small programs run alone and under each wrapper, and must have the same signals, streams and exit status."""

import functools
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from tests.hosts import TIMEOUT, HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

PYTHON = (sys.executable, "-I", "-S", "-c")
LINE_TIMEOUT = 30  # seconds
# Executes its arguments after `setup`, without the ignored signals that it has inherited from the test run.
LAUNCHER = """
import fcntl, os, signal, sys, termios
for number in signal.valid_signals() - {{signal.SIGKILL, signal.SIGSTOP}}:
    signal.signal(number, signal.SIG_DFL)
{setup}
os.execvp(sys.argv[1], sys.argv[1:])
"""
# Prints each signal at once, and finally those that its child has received. SIGURG ends it.
REPORTS_SIGNALS = """
import os, signal
numbers = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
ignored = sorted(int(each) for each in numbers if signal.getsignal(each) == signal.SIG_IGN)
blocked = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
for number in numbers:
    signal.signal(number, lambda *_: None)
if not (child := os.fork()):
    signal.sigwait([signal.SIGURG])
    print("child:", sorted(signal.sigpending()), flush=True)
    os._exit(0)
print("ignored:", ignored, "blocked:", blocked, flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGURG:
    print(int(number), flush=True)
os.kill(child, signal.SIGURG)
os.wait()
raise SystemExit(7)
"""


class Wrapper(NamedTuple):
    command: tuple = ()
    environment: dict | None = None


class Program:
    def __init__(self, process, errors):
        self.process = process
        self._errors = errors
        self.output = b""

    def errors(self):
        return os.pread(self._errors.fileno(), 10_000_000, 0).decode()

    def read_line(self):
        assert select.select([self.process.stdout], [], [], LINE_TIMEOUT)[0], (self.output, self.errors())
        self.output += self.process.stdout.readline()

    def send(self, *numbers, kill=os.kill):
        for number in numbers:
            kill(self.process.pid, number)
            self.read_line()

    def end_report(self):
        """A duplicate would arrive before this signal, which takes the same path."""
        self.send(signal.SIGURG)
        return self.result()

    def result(self):
        """Return the output, the program's own errors, and the exit status as a shell reports it."""
        code = self._stop_singleton() if "singleton" in self.process.args else self.process.wait(TIMEOUT)
        output = self.output + self.process.stdout.read()
        return output, re.findall(r"^program: .*", self.errors(), re.MULTILINE), 128 - code if code < 0 else code

    def _stop_singleton(self):
        """It would restart the program, and only prints the exit status."""
        code = int(wait_until(lambda: re.search(r"ended with (\d+)\n", self.errors()), timeout=LINE_TIMEOUT)[1])
        self.process.terminate()
        self.process.wait(TIMEOUT)
        return code


@contextmanager
def started(wrapper, *program, setup="", stdin=subprocess.DEVNULL):
    command = [*PYTHON, LAUNCHER.format(setup=setup), *wrapper.command, *program]
    options = {"env": wrapper.environment, "bufsize": 0, "start_new_session": True}
    with (
        tempfile.TemporaryFile("a+b") as errors,
        subprocess.Popen(command, stdin=stdin, stdout=subprocess.PIPE, stderr=errors, **options) as process,
    ):
        try:
            running = Program(process, errors)
            running.read_line()
            yield running
        finally:
            process.kill()


@contextmanager
def in_terminal(wrapper, *program, setup=""):
    """Yield the program and its terminal's keyboard."""
    master, slave = os.openpty()
    with (
        open(master, "wb", buffering=0) as keyboard,
        open(slave, "rb") as stdin,
        started(wrapper, *program, setup=f"fcntl.ioctl(0, termios.TIOCSCTTY, 0); {setup}", stdin=stdin) as running,
    ):
        yield running, keyboard


def signals_to_the_process(wrapper):
    names = ["HUP", "USR1", "USR2", "WINCH", "ALRM", "ABRT", "TTIN", "TTOU", "CONT", "INT", "QUIT", "TERM", "TERM"]
    with started(wrapper, *PYTHON, REPORTS_SIGNALS) as program:
        program.send(*(signal.Signals[f"SIG{name}"] for name in names))
        return program.end_report()


def signals_to_the_group(wrapper):
    with started(wrapper, *PYTHON, REPORTS_SIGNALS) as program:
        program.send(signal.SIGINT, signal.SIGTERM, kill=os.killpg)
        return program.end_report()


def signals_to_the_group_apart_from_children(wrapper):
    output, errors, code = signals_to_the_group(wrapper)
    return output.partition(b"child:")[0], errors, code


def signals_in_a_terminal(wrapper):
    with in_terminal(wrapper, *PYTHON, REPORTS_SIGNALS) as (program, keyboard):
        for key, number in [(b"\x03", signal.SIGINT), (b"\x1c", signal.SIGQUIT)]:
            program.send(number)
            keyboard.write(key)
            program.read_line()
            program.send(signal.SIGWINCH)  # or the kernel could merge the wrapper's two signals
            program.send(number)
        program.send(signal.SIGHUP, kill=os.killpg)
        program.send(signal.SIGTERM)
        return program.end_report()


def a_prompt_and_ctrl_c_with_redirected_input(wrapper):
    code = "print('Password:', flush=True); tty = open('/dev/tty'); print(tty.readline(), flush=True); tty.read()"
    setup = "os.dup2(os.open(os.devnull, os.O_RDONLY), 0)"
    with in_terminal(wrapper, *PYTHON, code, setup=setup) as (program, keyboard):
        keyboard.write(b"sesame\n")
        program.read_line()
        keyboard.write(b"\x03")
        return program.result()


def ctrl_z_and_fg(wrapper):
    shell = ("bash", "-mc", '"$@" 2> /dev/null; echo "suspended with $?"; fg > /dev/null', "bash")
    job = Wrapper((*shell, *wrapper.command), wrapper.environment)
    script = "echo started; read line; echo $line; exec sleep 600"
    with in_terminal(job, "sh", "-c", script, setup="os.dup2(0, 2)") as (program, keyboard):
        for keys in (b"\x1a", b"resumed\n"):
            keyboard.write(keys)
            program.read_line()
        keyboard.write(b"\x03")
        program.process.wait(LINE_TIMEOUT)
        return program.output


def ignored_signals(wrapper):
    setup = "for name in 'HUP', 'INT', 'QUIT', 'CHLD': signal.signal(signal.Signals['SIG' + name], signal.SIG_IGN)"
    with started(wrapper, *PYTHON, REPORTS_SIGNALS, setup=setup) as program:
        program.send(signal.SIGHUP, signal.SIGINT, signal.SIGTERM)  # the program has installed handlers
        return program.end_report()


def ignored_sigpipe(wrapper):
    setup = "signal.signal(signal.SIGPIPE, signal.SIG_IGN)"
    with started(wrapper, "sh", "-c", "echo started; kill -PIPE $$", setup=setup) as program:
        return program.result()


def no_handler(wrapper):
    with started(wrapper, "sh", "-c", "echo started; exec sleep 600") as program:
        program.process.terminate()
        return program.result()


def streams(wrapper):
    script = "cat; ls /dev/fd; echo 'program: error' >&2; echo ninth >&9; (sleep 0.1; printf late) & exit 3"
    with tempfile.TemporaryFile() as stdin:
        stdin.write(bytes(range(256)))
        stdin.seek(0)
        with started(wrapper, "sh", "-c", script, setup="os.dup2(1, 9)", stdin=stdin) as program:
            return program.result()


def differs(scenario, reason):
    return pytest.param(scenario, marks=pytest.mark.xfail(strict=True, reason=reason))


@functools.cache
def alone(scenario):
    return scenario(Wrapper())


@pytest.fixture(scope="module", params=["run", "lock report", "singleton"])
def wrapper(request, tmp_path_factory):
    with HostCluster(1, tmp_path_factory.mktemp("host"), settings_module="tests.processes.stdout_settings") as cluster:
        host = cluster["a"]
        host.directory.mkdir(exist_ok=True)
        if request.param != "run":
            cluster.begin()
        yield Wrapper((*host.command, "raft", *request.param.split(), "--"), host.environment)


@pytest.mark.parametrize(
    "scenario",
    [
        signals_to_the_process,
        signals_to_the_group_apart_from_children,
        differs(signals_to_the_group, "without a terminal, the program's children are not in the wrapper's group"),
        signals_in_a_terminal,
        a_prompt_and_ctrl_c_with_redirected_input,
        ctrl_z_and_fg,
        ignored_signals,
        differs(ignored_sigpipe, "Python ignores SIGPIPE at startup, and does not record the earlier action"),
        no_handler,
        streams,
    ],
)
def test_a_program_cannot_tell_that_it_is_wrapped(wrapper, scenario):
    assert scenario(wrapper) == alone(scenario)
