"""A visitor of `manage.py demo --serve`: the demo's process, its page, and what each node says of itself."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from demo_site.room.player import RECOVERED
from raftlog import conf
from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetStatus
from raftlog.raft.transport.client import NodeClient
from raftlog.utils import clock
from tests.browser.film import Film
from tests.browser.pages import ROOT

TIMEOUT = 180_000  # ms
# The film shows the story and the logs, and leaves out what is below.
WIDTH, HEIGHT = 820, 720


class Demo:
    """The process, in a directory of its own."""

    def __init__(self, directory: Path, nodes: int) -> None:
        self.directory = directory / "demo"
        self.output = (directory / "demo.txt").open("w+")
        command = [sys.executable, "manage.py", "demo", "--serve", "--nodes", str(nodes), "--port", "0", "--no-browser"]
        self.process = subprocess.Popen(
            [*command, "--dir", str(self.directory)], cwd=ROOT, stdout=self.output, stderr=subprocess.STDOUT
        )
        self._clients: dict[str, NodeClient] = {}

    def text(self) -> str:
        self.output.seek(0)
        return self.output.read()

    def address(self) -> str:
        deadline = clock.monotonic() + TIMEOUT / 1000
        while (found := re.search(r"Open (http://\S+)", self.text())) is None:
            assert self.process.poll() is None, self.text()
            assert clock.monotonic() < deadline, self.text()
            clock.sleep(0.1)
        for node_directory in () if self._clients else self.directory.iterdir():
            settings = conf.load_settings(options_of(node_directory))
            client = NodeClient(f"unix:{settings.socket_path}", settings.secret_keys, settings.cluster)
            self._clients[settings.node_id] = client
        return found[1]

    def end(self) -> int:
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(TIMEOUT / 1000)

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        self.output.close()

    def status(self, node_id: str) -> dict[str, Any] | None:
        """The status that the node itself gives, without the room in between. None: it does not answer."""
        try:
            return msgspec.to_builtins(self._clients[node_id].send(GetStatus(), 5))
        except RaftlogError:
            return None


def options_of(node_directory: Path) -> dict[str, Any]:
    """RAFTLOG of the running node whose directory this is."""
    for process in Path("/proc").iterdir():
        if process.name.isdecimal() and int(process.name) != os.getpid():
            try:
                variables = (process / "environ").read_bytes().decode().split("\0")
            except OSError:  # it has ended, or belongs to another user
                continue
            environment = dict(each.partition("=")[::2] for each in variables)
            if environment.get("RAFTLOG_DATA_DIR", "").startswith(f"{node_directory}/"):
                return json.loads(environment["RAFTLOG_OPTIONS"])
    raise LookupError(f"no node runs in {node_directory}")


class RoomPage:
    """The page in a tab."""

    def __init__(self, browser: Any, address: str, **options: Any) -> None:
        self.page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, **options)
        self.page.set_default_timeout(TIMEOUT)
        self.address = address

    def open(self) -> RoomPage:
        self.page.goto(self.address)
        self.page.wait_for_selector(".lane .cell.applied")
        return self

    def leave(self) -> None:
        """Bring back all nodes, whatever happened before."""
        self.page.evaluate("fetch('act', {method: 'POST', body: JSON.stringify({action: 'leave'})})")
        self.wait("document.querySelector('#lines :is(.scene, .act)')?.textContent === arg", RECOVERED)
        self.all_up()

    def wait(self, condition: str, arg: Any = None) -> Any:
        """Wait until the JavaScript expression is true, and return it. `arg` is its argument."""
        return self.page.wait_for_function(f"(arg) => {condition}", arg=arg).json_value()

    def all_up(self) -> None:
        self.wait("/^(\\d+) of \\1 up; /.test(document.getElementById('health').textContent)")

    def lanes(self, kind: str) -> list[str]:
        """The nodes of this kind, such as leader or killed."""
        return self.page.eval_on_selector_all(f".lane.{kind}", "(found) => found.map((lane) => lane.dataset.node)")

    def nodes(self) -> list[str]:
        return self.lanes("lane")

    def shown(self) -> dict[str, tuple[str, int, int, int]]:
        """Role, term, committed and applied index of each node, as the page has them."""
        seen = self.page.eval_on_selector_all(
            ".lane", "(lanes) => lanes.map((lane) => [lane.dataset.node, ...lane.dataset.seen.split(' ')])"
        )
        return {node_id: (role, *map(int, numbers)) for node_id, _, role, *numbers in seen}

    def story(self) -> str:
        """Everything that was told, the oldest first."""
        return "\n".join(reversed(self.page.locator("#lines li").all_inner_texts()))

    def transfers(self) -> int:
        return int(self.page.inner_text("#count").split()[0].replace(",", ""))

    def more_transfers(self, count: int) -> None:
        self.wait(
            "parseInt(document.getElementById('count').textContent.replaceAll(',', '')) >= arg",
            self.transfers() + count,
        )

    def site(self, node_id: str) -> str:
        return self.page.get_attribute(f"#banks a[data-site={node_id}][href]", "href")

    def set_pace(self, text: str) -> None:
        self.page.click(f"#pace >> text={text}")
        self.page.wait_for_selector("#step", state="visible" if text == "step by step" else "hidden")

    def wait_for_balance(self, name: str, balance: str) -> None:
        """Wait until every node has this balance."""
        self.wait(
            """[...document.querySelectorAll('#rows tbody tr')].some((row) =>
                [...row.cells].every((cell, column) => cell.textContent === arg[column ? 1 : 0]))""",
            [name, balance],
        )

    @contextmanager
    def scene(self, name: str) -> Iterator[None]:
        """Play a scene, until the page says that it is over."""
        self.all_up()
        # A click by the mouse would scroll up to the button, and the film would show that.
        self.page.eval_on_selector(f"[data-scene={name}]", "(button) => button.click()")
        self.page.wait_for_selector(f"[data-scene={name}][aria-pressed=true]")
        yield
        self.page.wait_for_selector(f"[data-scene={name}][aria-pressed=false]")

    @contextmanager
    def film(self, name: str, directory: Path | None) -> Iterator[None]:
        """Film what happens inside. None: do not."""
        if directory is None:
            yield
            return
        self.page.evaluate("document.querySelector('main').scrollIntoView()")
        with Film(self.page, (0, 0, WIDTH, HEIGHT)) as film:
            yield
        assert film.save(directory / f"raft-{name}.webp") > 10
