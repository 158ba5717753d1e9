"""The tutorials, carried out for test_tutorial.py: the code blocks of a page are run, and only the ports differ.

A comment before each block says what it is. `<!-- run -->` calls Tutorial._run(), and so on for each method below
"The steps of the page".
"""

import contextlib
import json
import os
import re
import shlex
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.testing.processes import ending_with_caller, free_ports
from tests import services
from tests.backends.sqlite3.fingerprints import scan
from tests.processes.playground import Playground, consecutive_ports
from tests.startup import STARTUP
from tests.waiting import wait_until

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"<!-- (\w+)(?:: ([\w/. ]+))? -->\n```\w+\n(.*?)```", re.DOTALL)
LEADER = re.compile(r"\w leads in term \d+")  # these differ from run to run
LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.get())
print(client.session.session_key)
"""
NODES = "abc"
PORTS = {"a": "8001", "b": "8002", "c": "8003", "d": "8004"}  # as on the pages, which may add d later
DATABASE_PREFIX = f"raftlog_test_{os.getpid()}_mysite_"
# Sections of docs/tutorial.md that belong to one setup path only.
SETUP_PATHS = {
    "new": ["Start the cluster with an empty database"],
    "data": ["Create some existing data (optional)", "Start the cluster with existing data"],
}


class Tutorial:
    """Follows the page in `directory`, along one setup path. Use as a context manager; leaving it ends the nodes."""

    def __init__(
        self,
        directory: Path,
        page: str | Path = "docs/tutorial.md",
        setup: str = "new",
        installed: Path | None = None,
        *,
        python: Path | None = None,
        postgresql: dict[str, str] | None = None,
        section: str = "",
    ) -> None:
        """Read the page.

        Args:
            installed: A directory with packages that the page installs.
            python: An interpreter that has raftlog installed. The default is this one, with the working tree.
            postgresql: libpq's environment variables, to follow the sections on PostgreSQL.
            section: The title of the only section to follow. The default is the whole page.
        """
        self.directory, self.python = directory, str(python or sys.executable)
        self.playground: Playground | None = None
        self._exits = contextlib.ExitStack()
        self.nodes: dict[str, subprocess.Popen] = {}  # node id -> its newest process
        self.commands: dict[str, str] = {}  # node id -> the page's line that starts it
        self.printed: list[str] = []  # the output of each block of commands
        self.environment = {"PATH": f"{directory}/bin:/usr/bin:/bin", **(postgresql or {})}
        if python is None:
            self.environment["PYTHONPATH"] = os.pathsep.join(map(str, filter(None, (installed, ROOT, STARTUP))))
        text = (ROOT / page).read_text().replace("mysite_", DATABASE_PREFIX)
        if "<!-- playground -->" in text:
            self.ports = {node_id: port for port, node_id in enumerate(PORTS, consecutive_ports(len(PORTS)))}
        else:
            self.ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
        if section:
            text = text.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
        if postgresql is None:
            text = re.sub(r"^### [^\n]*PostgreSQL.*?(?=^## )", "", text, flags=re.DOTALL | re.MULTILINE)
        assert all(PORTS[node_id] in text for node_id in NODES)
        node_ids = {number: node_id for node_id, number in PORTS.items()}
        text = re.sub("|".join(node_ids), lambda found: str(self.ports[node_ids[found[0]]]), text)
        for title in (title for name, titles in SETUP_PATHS.items() if name != setup for title in titles):
            text = re.sub(rf"^## {re.escape(title)}\n.*?(?=^## )", "", text, flags=re.DOTALL | re.MULTILINE)
        self.blocks = BLOCK.findall(text)
        self._make_commands()

    def _make_commands(self) -> None:
        """`python` and `django-admin` of the page are the chosen interpreter and its Django."""
        (self.directory / "bin").mkdir()
        commands = {
            "python": self.python,
            "django-admin": f"{self.python} -m django",
            "wagtail": f"{self.python} -m wagtail.bin.wagtail",
            "pytest": f"{self.python} -m pytest",
            "pip": "true",  # the test has installed it
        }
        for name, command in commands.items():
            script = self.directory / "bin" / name
            script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            script.chmod(0o755)

    def __enter__(self) -> Tutorial:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._exits.close()
        for node in self.nodes.values():
            node.send_signal(signal.SIGTERM)
        for node in self.nodes.values():
            try:
                node.wait(20)
            except subprocess.TimeoutExpired:
                node.kill()
                node.wait()

    @property
    def project(self) -> Path:
        return self.directory / "mysite"

    def follow(self, *, leave_out: str = "", part: slice = slice(None)) -> None:
        for kind, argument, text in self.blocks[part]:
            if kind != leave_out:
                getattr(self, f"_{kind}")(argument, text)

    # The steps of the page

    def _run(self, _: str, text: str) -> None:
        self.printed.append(self.bash(text))

    def bash(self, text: str) -> str:
        where = self.project if self.project.exists() else self.directory
        return self._check(["bash", "-euo", "pipefail", "-c", text], where)

    def _prints(self, _: str, text: str) -> None:
        """Every line of it is in what the commands before printed."""
        found = self.printed[-1]
        assert all(line in found for line in text.splitlines()), f"the page says\n{text}and it printed\n{found}"

    def _append(self, path: str, text: str) -> None:
        with (self.project / path).open("a") as file:
            file.write("\n" + text)

    def _write(self, path: str, text: str) -> None:
        assert (self.project / path).exists()  # made by startapp
        (self.project / path).write_text(text)

    def _create(self, path: str, text: str) -> None:
        assert not (self.project / path).exists()
        (self.project / path).write_text(text)

    def _runserver(self, logged: str, text: str) -> None:
        """The server runs until the admin's log has shown `logged`."""
        self.commands["a"] = f"NODE=a {text.strip()} --noreload"
        self.start("a")
        session = self.manage("a", "shell", "-v", "0", "-c", LOG_IN).strip()

        def log_page() -> str:
            url = f"{self.address('a')}/admin/raftlog/cluster/log/"
            return self._execute(
                ["curl", "--silent", "--cookie", f"sessionid={session}", url], self.project, None
            ).stdout

        try:
            assert logged in wait_until(log_page, "runserver listens")
        finally:
            self.kill("a")
            (self.directory / "a.log").unlink()

    def _terminals(self, _: str, text: str) -> None:
        for node_id, line in zip(NODES, text.splitlines(), strict=True):
            assert line.startswith(f"NODE={node_id} ")
            self.commands[node_id] = line
            self.start(node_id)
        for node_id in NODES:
            wait_until(lambda node_id=node_id: "listening on" in self.output(node_id), f"{node_id} runs")
        wait_until(self._has_leader, "a leader")

    def _playground(self, _: str, text: str) -> None:
        line, _, shown = text.partition("\n")
        arguments = shlex.split(line.removeprefix("$ python "))
        command = [self.python, *arguments, f"--port={self.ports['a']}"]
        self.playground = self._exits.enter_context(Playground(command, self.project, self.environment))
        self._exits.callback(self.playground.end)
        if "PGHOST" in self.environment:
            self.playground.expect(r"the real DATABASES\['default'\].*Type 'yes'")
            self.playground.type("yes")
        self._type("", shown)

    def _type(self, _: str, text: str) -> None:
        """Type what follows a prompt or a question, and wait for each other line."""
        for line in text.splitlines():
            if line.startswith("> "):
                self.playground.type(line.removeprefix("> "))
            elif line.endswith(": yes"):
                self.playground.expect(re.escape(line.removesuffix("yes")))
                self.playground.type("yes")
            else:
                self.playground.expect(LEADER.pattern.join(map(re.escape, LEADER.split(line))))

    def _shell(self, node_id: str, text: str) -> None:
        self.printed.append(self.manage(node_id, "shell", "-v", "0", "-c", text))

    # The nodes

    def start(self, node_id: str) -> None:
        variable, python, *arguments = shlex.split(self.commands[node_id])
        name, _, value = variable.partition("=")
        assert python == "python"
        launch = ending_with_caller(self.python, *arguments)
        with (self.directory / f"{node_id}.log").open("ab") as output:
            self.nodes[node_id] = subprocess.Popen(
                launch, cwd=self.project, env=self.environment | {name: value}, stdout=output, stderr=output
            )

    def address(self, node_id: str) -> str:
        return f"http://127.0.0.1:{self.ports[node_id]}"

    def kill(self, node_id: str) -> None:
        self.nodes[node_id].kill()
        self.nodes[node_id].wait()

    def manage(self, node_id: str, *arguments: str) -> str:
        if self.playground:
            return self._check([f"raft-playground/{node_id}", *arguments], self.project)
        return self._check([self.python, "manage.py", *arguments], self.project, {"NODE": node_id})

    def popen(self, node_id: str, *arguments: str) -> subprocess.Popen[str]:
        """A command that continues while the test does something else."""
        return subprocess.Popen(
            [self.python, "manage.py", *arguments],
            cwd=self.project,
            env=self.environment | {"NODE": node_id},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def status(self, node_id: str) -> dict:
        done = self._execute([self.python, "manage.py", "raft", "status", "--json"], self.project, {"NODE": node_id})
        return json.loads(done.stdout) if done.stdout.startswith("{") else {"leader_id": None, "members": []}

    def _has_leader(self) -> bool:
        return self.status("a")["leader_id"] is not None

    def leader(self) -> str:
        return self.status("a")["leader_id"]

    def databases_are_equal(self) -> bool:
        """Whether all nodes have applied the same index, and have the same rows, schema and counters."""
        members = self.status("a")["members"]
        if len({member["last_applied"] for member in members}) != 1 or any(member["behind"] for member in members):
            return False
        found = [self._contents(node_id) for node_id in NODES]
        return found[0] == found[1] == found[2]

    def _contents(self, node_id: str) -> tuple:
        path = self.project / f"{node_id}.sqlite3"
        if not path.exists():
            path = self.project / "db.sqlite3"
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as raw:
            schema = raw.execute("SELECT type, name, sql FROM sqlite_master ORDER BY 1, 2").fetchall()
            known = Schema(raw)
            virtual_tables = [
                sorted(read_virtual_table(raw.execute, known.virtual_tables, name), key=repr)
                for name in known.virtual_tables.modules
            ]
            counters = raw.execute("SELECT * FROM sqlite_sequence ORDER BY 1").fetchall()
            return schema, scan(raw, known), virtual_tables, counters

    def output(self, node_id: str) -> str:
        return (self.directory / f"{node_id}.log").read_text()

    def _check(self, command: list[str], where: Path, variables: dict | None = None) -> str:
        done = self._execute(command, where, variables)
        if done.returncode:
            logs = "".join(f"\n{node_id}: {self.output(node_id)[-1500:]}" for node_id in self.nodes)
            raise AssertionError(f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}{logs}")
        return done.stdout

    def _execute(self, command: list[str], where: Path, variables: dict | None) -> subprocess.CompletedProcess:
        return subprocess.run(
            command,
            cwd=where,
            env=self.environment | (variables or {}),
            input="yes\n",  # to what a command asks
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )


@contextlib.contextmanager
def tutorial_followed(directory, default, **options):
    """Follow the page with a default database of this vendor. It ends with b, c and d running in the playground."""
    services.program("curl")
    with contextlib.ExitStack() as stack:
        if default == "postgresql":
            server = services.postgresql("public")
            options["postgresql"] = {f"PG{key}": str(server[key]) for key in ("HOST", "PORT", "USER")}
            drop = ["dropdb", "--force", "--if-exists", f"{DATABASE_PREFIX}default"]
            stack.callback(subprocess.run, drop, env=os.environ | options["postgresql"], check=True)
        tutorial = stack.enter_context(Tutorial(directory, "docs/tutorial-state.md", **options))
        prints = 5 if default == "postgresql" else 4
        kinds = [kind for kind, _, _ in tutorial.blocks]
        assert (kinds.count("prints"), kinds.count("playground"), kinds.count("type")) == (prints, 1, 2)
        tutorial.follow()
        yield tutorial
