"""Calls with a secret, which one build makes and the other repeats."""

SIGN_UP = """
from tests.upgrade.project.commands import sign_up
print(sign_up.using(idempotency_key={name!r}).propose(name={name!r}, password="monkey"))
"""


class SignUps:
    def __init__(self):
        self.results = {}  # by name

    def add(self, host, name):
        self.results[name] = host.shell(SIGN_UP.format(name=name))
        assert f"'api_key': 'sk-{name}-" in self.results[name]

    def repeat(self, host):
        """Each run of the function would return another key."""
        assert {name: host.shell(SIGN_UP.format(name=name)) for name in self.results} == self.results

    def add_encrypted(self, cluster, host):
        self.add(host, "upgraded")
        files = [path for each in cluster for path in each.directory.rglob("*") if path.is_file()]
        assert [path for path in files if b"sk-upgraded-" in _content(path)] == []


def _content(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:  # the node has just removed it
        return b""
