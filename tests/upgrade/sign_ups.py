"""Calls with secrets, which one build makes and the other repeats or reads."""

from raftlog.apply.features import SUPPORTED

SIGN_UP = """
import secrets
import raftlog
from tests.upgrade.project.commands import sign_up
keyed = sign_up.using(idempotency_key="key-of-{name}", idempotency_scope="scope-of-{name}")
print(keyed.propose(name="name-of-{name}", password="monkey"))
with raftlog.idempotent("transaction-of-{name}") as request:
    request.result = secrets.token_hex()
print(request.result)
try:
    sign_up.propose(name="", password="monkey")
except ValueError as error:
    print(error)
"""
HISTORY = """
import raftlog
for call in raftlog.history(since=None, commands=["project.sign_up"]):
    print(call.arguments, call.result or call.error)
"""


class SignUps:
    def __init__(self):
        self.results = {}  # by name

    def add(self, host, name):
        self.results[name] = host.shell(SIGN_UP.format(name=name))
        assert f"'api_key': 'sk-name-of-{name}-" in self.results[name]
        assert "monkey needs a name" in self.results[name]

    def repeat(self, host):
        """Each run of the function would return another key."""
        assert {name: host.shell(SIGN_UP.format(name=name)) for name in self.results} == self.results

    def read(self, host, name):
        """The history has the arguments and the outcomes of the calls with this name."""
        result, _, error = self.results[name].strip().splitlines()
        history = host.shell(HISTORY)
        assert f"{{'name': 'name-of-{name}', 'password': '<not stored>'}} {result}" in history
        assert error in history

    def add_encrypted(self, cluster, host):
        cluster.wait_for_status(host, lambda report: report.get("feature_version") == SUPPORTED, "calls are encrypted")
        self.add(host, "upgraded")
        files = [path for each in cluster for path in each.directory.rglob("*") if path.is_file()]
        assert [path for path in files if b"-of-upgraded" in _content(path)] == []


def _content(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:  # the node has just removed it
        return b""
