"""Settings from RAFTLOG_* environment variables."""

from dataclasses import fields

import pytest

from raftlog import conf
from raftlog.conf import environment
from raftlog.testing.processes import ProcessCluster


@pytest.fixture
def export(monkeypatch, settings):
    settings.RAFTLOG = {}
    monkeypatch.setattr(environment, "_ignored", set())
    return lambda **variables: [monkeypatch.setenv(f"RAFTLOG_{key}", str(text)) for key, text in variables.items()]


def test_variables_override_the_dictionary(export, settings, tmp_path):
    settings.RAFTLOG = {"NODE_ID": "a", "CLUSTER": "shop", "BACKUP_KEEP": 3}
    export(NODE_ID="b", MEMBERS="a=wss://h1:1, b=wss://h2:2,", DATA_DIR=tmp_path, BIND=":9", BACKUP_KEEP="")
    export(SECRET_KEYS=f"{'n' * 16},{'o=' * 16}", LEASES="False", MAX_STALENESS="inf", SEGMENT_BYTES=1 << 20)
    found = conf.load_settings()
    assert (found.node_id, found.cluster, found.backup_keep, found.data_dir) == ("b", "shop", 3, tmp_path)
    assert (found.members, found.bind) == ({"a": "wss://h1:1", "b": "wss://h2:2"}, ("0.0.0.0", 9))
    assert found.secret_keys == [b"n" * 16, b"o=" * 16]
    assert (found.leases, found.max_staleness, found.segment_bytes) == (False, float("inf"), 1 << 20)
    assert conf.load_settings({}).node_id == "node1"


def test_every_simple_key_can_be_exported(export):
    defaults = conf.load_settings()
    simple = [each for each in fields(defaults) if "limits" in each.metadata]
    export(**{each.name.upper(): each.default for each in simple if each.default != ""})
    assert conf.load_settings() == defaults


@pytest.mark.parametrize(
    ("key", "text", "message"),
    [
        ("SEGMENT_BYTES", "64M", "RAFTLOG_SEGMENT_BYTES is '64M'. Use a whole number"),
        ("LEASES", "maybe", "RAFTLOG_LEASES is 'maybe'. Use true or false"),
        ("MEMBERS", "ws://h:1", "RAFTLOG_MEMBERS is 'ws://h:1'. Use the form a=value"),
        ("MEMBERS", "node1=ws://h:1,node1=ws://h:2", "each name once"),
        ("MEMBERS", "node1=http://h:1", "RAFTLOG_MEMBERS['node1'] is 'http://h:1'"),
        ("ELECTION_TIMEOUT", "nan", "RAFTLOG_ELECTION_TIMEOUT is nan, outside"),
        ("SECRET_KEYS", "short", "RAFTLOG_SECRET_KEYS[0] has 5 bytes"),
        ("MEMBER", "a=ws://h:1", "Did you mean RAFTLOG_MEMBERS?"),
    ],
)
def test_a_mistake_names_the_variable(export, key, text, message):
    export(**{key: text})
    assert [message in str(problem) for problem in conf.find_problems()] == [True]


def test_other_variables_are_left_alone(export):
    export(LOCK="x", FENCING_TOKEN=1, PROGRAM="m", WRAPPED_SETTINGS="s", SERVICE_HOST="h", PORT="tcp://h:1")
    assert conf.find_problems() == []


def test_tests_are_isolated_from_the_cluster_in_the_environment(export, settings, tmp_path):
    export(NODE_ID="a", MEMBERS="a=ws://h1:1,b=ws://h2:1")
    assert "RAFTLOG_MEMBERS" not in ProcessCluster(1, tmp_path)["a"].environment
    assert list(conf.absorb_environment()["MEMBERS"]) == ["a", "b"]
    settings.RAFTLOG = {}
    assert list(conf.load_settings().members) == ["node1"]
