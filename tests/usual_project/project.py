"""Installs the wheel beside the usual packages, and operates a project with the documentation's commands."""

import contextlib
import json
import re
import secrets
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

from raftlog.testing.processes import ending_with_caller
from tests.processes.tutorial import NODES, ROOT, Tutorial
from tests.recipes import recipe
from tests.waiting import wait_until

PACKAGES = (
    "celery[redis]",
    "django-debug-toolbar",
    "django-ninja",
    "django-structlog",
    "opentelemetry-distro",
    "psycopg[binary]",
    "pytest-django",
    "sentry-sdk",
)
PAGE = "docs/tutorial-state.md"
# The page continues in the playground, which would replace the backup storage, and could not be restored.
HOSTS = """
import os

NODE = os.environ.get("NODE", "a")
ADDRESSES = {addresses!r}
DATABASES["replicated"]["NAME"] = BASE_DIR / f"replicated-{{NODE}}.sqlite3"
RAFTLOG |= {{
    "NODE_ID": NODE,
    "SECRET_KEYS": [{key!r}],  # a cluster refuses the SECRET_KEY of `startproject`
    "ADDRESS": ADDRESSES[NODE],
    "DATA_DIR": BASE_DIR / f"raft-{{NODE}}",
    "MEMBERS": {{node_id: ADDRESSES[node_id] for node_id in "abc"}},
}}
"""
RUN = "NODE={} python manage.py raft run"


def install(directory: Path) -> Path:
    """Return the interpreter of a new environment with the working tree's wheel, and the newest of everything else."""

    def uv(*arguments):
        subprocess.run([sys.executable, "-m", "uv", "--quiet", *arguments], cwd=directory, check=True)

    shutil.copytree(ROOT / "raftlog", directory / "source/raftlog")  # a build leaves files beside its source
    (directory / "source/docs").mkdir()
    for name in ("pyproject.toml", "docs/pypi.md", "LICENSE"):
        shutil.copy(ROOT / name, directory / "source" / name)
    uv("build", "--wheel", "--out-dir", ".", "source")
    uv("venv", "--python", sys.executable, "environment")
    python = directory / "environment/bin/python"
    [wheel] = directory.glob("*.whl")
    add = ("pip", "install", "--python", python, f"{wheel}[testing]", *PACKAGES)
    uv(*add)
    # These are released one by one, so the resolver chooses the newest version that all of them have.
    instrumentations = subprocess.check_output([python.with_name("opentelemetry-bootstrap")], text=True).split()
    uv(*add, *(requirement.partition("==")[0] for requirement in instrumentations))
    return python


class UsualProject(Tutorial):
    def follow_until(self, text: str) -> None:
        """Continue with the tutorial, and stop before the first block that contains `text`."""
        while text not in self.blocks[0][2]:
            kind, argument, block = self.blocks.pop(0)
            getattr(self, f"_{kind}")(argument, block)

    def add_packages(self, redis_port: int) -> None:
        shutil.copytree(Path(__file__).with_name("files"), self.project, dirs_exist_ok=True)
        self.environment |= {
            "DJANGO_SETTINGS_MODULE": "mysite.usual_settings",
            "REDIS_URL": f"redis://127.0.0.1:{redis_port}",
            **{f"OTEL_{signal}_EXPORTER": "none" for signal in ("TRACES", "METRICS", "LOGS")},
        }
        # From now on, every process runs as if it were started through `opentelemetry-instrument`.
        instrument = Path(self.python).with_name("opentelemetry-instrument")
        self.environment["PYTHONPATH"] = self.bash(f"{instrument} printenv PYTHONPATH").strip()
        self.blocks = [(*step, text.replace("mysite.settings", "mysite.usual_settings")) for *step, text in self.blocks]

    def start_nodes(self) -> None:
        """Give a, b, c and d settings of their own, and start the first three as a new cluster."""
        addresses = {node_id: f"ws://127.0.0.1:{port}" for node_id, port in self.ports.items()}
        self._append("mysite/settings.py", HOSTS.format(addresses=addresses, key=secrets.token_urlsafe(40)))
        self._terminals("", "\n".join(map(RUN.format, NODES)))

    def start_spare_node(self, node_id: str) -> None:
        self.commands[node_id] = RUN.format(node_id)
        self.start(node_id)
        wait_until(lambda: "listening on" in self.output(node_id), f"{node_id} runs")

    def follow_recipe(self, name: str, replacements: dict[str, str] | None = None) -> str:
        """Run a console block of the pages on operations, each line on the host in its prompt. Returns the output."""
        text, output = recipe("docs/operations", name), ""
        for example, value in (replacements or {}).items():
            assert example in text
            text = text.replace(example, value)
        for node_id, command in re.findall(r"^(\w*)\$ (.*)", text, re.MULTILINE):
            if command == "manage.py raft run":
                self.restart(node_id)
            else:
                output += self.bash(f"NODE={node_id or 'a'} python {command} 2>&1")
        return output

    def restart(self, node_id: str) -> None:
        starts = self.output(node_id).count("listening on")
        self.start(node_id)
        wait_until(lambda: self.output(node_id).count("listening on") > starts, f"{node_id} runs")

    @contextlib.contextmanager
    def running(self, name: str, *arguments: str, **variables: str):
        """Run Python with these arguments during the block. `output(name)` returns what it has printed."""
        with (self.directory / f"{name}.log").open("ab") as output:
            process = subprocess.Popen(
                ending_with_caller(self.python, *arguments),
                cwd=self.project,
                env=self.environment | variables,
                stdout=output,
                stderr=output,
            )
        with process:
            try:
                yield
            finally:
                process.terminate()

    def request(self, node_id: str, path: str, method: str = "GET") -> tuple[int, str]:
        """Return the status and the body. The status is 0 if nothing listens."""
        request = urllib.request.Request(self.address(node_id) + path, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=120)
        except urllib.error.HTTPError as error:
            response = error
        except urllib.error.URLError:
            return 0, ""
        with response:
            return response.status, response.read().decode()

    def recorded(self, name: str) -> list[dict]:
        """Return the "events" of Sentry, the "spans" of OpenTelemetry or the "logs" of structlog."""
        path = self.project / f"{name}.jsonl"
        complete_lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [json.loads(line) for line in complete_lines]
