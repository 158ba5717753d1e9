"""Each node prints the signal `divergence_found`, for test_divergence.py."""

import json

from django.apps import AppConfig


class DiceConfig(AppConfig):
    name = "tests.processes.dice"

    def ready(self):
        from raftlog.signals import divergence_found

        divergence_found.connect(tell, dispatch_uid="dice")


def tell(node_id, index, tables, **_):
    """The signal, where a test can see it: in what the node prints."""
    line = f"SIGNAL {json.dumps({'node_id': node_id, 'index': index, 'tables': tables})}\n"
    print(line, end="", flush=True)  # in one write, because the thread of a log handler shares the file
