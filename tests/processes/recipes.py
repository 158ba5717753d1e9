"""The recipes of docs/operations, carried out: commands are taken from the pages, only addresses and paths differ.

<!-- recipe: NAME -->
```console
a$ manage.py raft …
a$ systemctl restart shop-node
```
"""

import json
import re
import shlex
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from raftlog import conf
from raftlog.exceptions import RaftlogError
from tests.hosts import Host, HostCluster
from tests.recipes import ROOT, read_pages

OPERATIONS = ROOT / "docs" / "operations"
RECIPE = re.compile(r"<!-- recipe: ([\w-]+) -->\n```console\n(.*?)```", re.DOTALL)
LINE = re.compile(r"([a-z])\$ (?:manage\.py (.*)|(systemctl (?:stop|start|restart) shop-node))")
TIMEOUT = 120


def steps(name: str, page: Path = OPERATIONS) -> list[tuple[str, list[str]]]:
    """(node id, arguments of manage.py, or systemctl and its own) of each line."""
    (text,) = [text for found, text in RECIPE.findall(read_pages(page)) if found == name]
    matches = [LINE.fullmatch(line) for line in text.splitlines()]
    assert matches
    assert all(matches), text
    return [(match[1], shlex.split(match[2] or match[3])) for match in matches]


def follow(
    name: str, cluster: HostCluster, instead: Mapping[str, str] = {}, on: str = "", cluster_id: str = ""
) -> list[str]:
    """Carry it out, each line on its node; returns what each printed.

    `instead` has what stands for words of the page. `on` replaces the node of each line. `cluster_id` is the one
    to restore, if the storage has several.
    """
    printed = []
    has_just_started = False
    for node_id, arguments in steps(name):
        node = cluster[on or node_id]
        if arguments[0] == "systemctl" and arguments[1] != "start":
            assert node.stop(TIMEOUT) == 0
        if arguments == ["raft", "run"] or (arguments[0] == "systemctl" and arguments[1] != "stop"):
            node.start()
            cluster.wait_for(lambda found, node=node: found[node.node_id], TIMEOUT, f"{node.node_id} answers")
            printed.append("")
        elif arguments[0] == "systemctl":
            printed.append("")
        else:
            if arguments == ["raft", "status"] and has_just_started:  # it exits with 1 during the first election
                cluster.wait_for(partial(_knows_leader, node), TIMEOUT, f"{node.node_id} knows a leader")
            choice = ["--cluster-id", cluster_id] if cluster_id and arguments[:2] == ["raft", "restore"] else []
            printed.append(_run(node, [instead.get(word, word) for word in arguments] + choice))
        has_just_started = arguments == ["raft", "run"]
    return printed


def _knows_leader(node: Host, statuses: Mapping[str, Any]) -> bool:
    status = statuses[node.node_id]
    return bool(status and status["leader_id"])


def _run(node: Host, arguments: list[str]) -> str:
    """A line that confirms in advance must succeed as printed. Any other may ask the operator."""
    if {"--noinput", "--move-aside"} & set(arguments):
        return node.manage(*arguments, timeout=TIMEOUT)
    return confirmed(node, arguments)


def confirmed(node: Host, arguments: list[str]) -> str:
    """Nobody can be asked here: the answer is in the command, as its message says."""
    try:
        return node.manage(*arguments, timeout=TIMEOUT)
    except RaftlogError as error:
        needed = re.search(r"[Pp]ass (--noinput|--move-aside \d+)", str(error))
        if needed is None:
            raise
        return node.manage(*arguments, *needed[1].split(), timeout=TIMEOUT)


def change_settings(node: Host, **options: Any) -> None:
    """Change the settings of one host, as an operator does. The node reads them at its next start."""
    node.options |= options
    node.settings = conf.load_settings(node.options)
    node.address = node.settings.address
    node.environment["RAFTLOG_OPTIONS"] = json.dumps(node.options, default=str)
    node.environment |= {"RAFTLOG_NODE_ID": node.settings.node_id, "RAFTLOG_DATA_DIR": str(node.settings.data_dir)}
    node.close()
