"""Puts the steps into raftlog's functions."""

from django.apps import AppConfig

from raftlog.backends.postgresql.gate.gate import Gate
from raftlog.backends.postgresql.transaction.commit import Commit
from raftlog.client.node_log import NodeLog
from raftlog.conf import load_settings
from tests.processes import commit_steps as steps


def surround(owner, name, before, after=None):
    original, directory = getattr(owner, name), load_settings().data_dir.parent

    def surrounded(self, *arguments, **keywords):
        steps.wait_if_asked(directory, before)
        result = original(self, *arguments, **keywords)
        if after:
            steps.wait_if_asked(directory, after)
        return result

    setattr(owner, name, surrounded)


class CommitStepsConfig(AppConfig):
    name = "tests.processes.commit_steps"

    def ready(self):
        surround(Commit, "run", steps.BEFORE_PREPARE)
        surround(NodeLog, "commit", steps.BEFORE_PROPOSAL)
        surround(Gate, "commit", steps.AFTER_PROPOSAL, steps.AFTER_COMMIT_PREPARED)
