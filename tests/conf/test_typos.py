"""A setting means what was typed, or is refused by name."""

import pytest
from django.utils.functional import SimpleLazyObject, lazy

from raftlog import conf
from raftlog.conf import environment

MEMBERS = {"a": "ws://10.0.0.1:1", "b": "ws://10.0.0.2:1"}
LISTED = "a=ws://10.0.0.1:1,b=ws://10.0.0.2:1"
KEY, OTHER_KEY = "k" * 40, "o" * 40


@pytest.fixture(autouse=True)
def as_in_production(monkeypatch, settings):
    settings.RAFTLOG = {"NODE_ID": "b"}
    monkeypatch.setattr(environment, "_is_replaced", False)


def problems(raw=None):
    return " ".join(map(str, conf.find_problems(raw)))


@pytest.mark.parametrize("text", ["", " \r", ","])
@pytest.mark.parametrize("key", ["MEMBERS", "NODE_ID", "DATA_DIR", "SECRET_KEYS", "BACKUP_ENCRYPTION_KEYS"])
def test_an_empty_variable_is_refused_if_its_default_does_harm(monkeypatch, key, text):
    monkeypatch.setenv(f"RAFTLOG_{key}", text)
    assert f"RAFTLOG_{key} is empty" in problems()


@pytest.mark.parametrize("key", ["BACKUP_INTERVAL", "ARCHIVE_INTERVAL"])
def test_an_empty_interval_does_not_switch_backups_off(monkeypatch, key):
    monkeypatch.setenv(f"RAFTLOG_{key}", "")
    assert f"RAFTLOG_{key} is empty" in problems()


def test_any_other_empty_variable_counts_as_unset(monkeypatch):
    monkeypatch.setenv("RAFTLOG_METRICS_TOKEN", "")
    assert conf.load_settings().metrics_token == ""


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("RAFTLOG_PEERS", LISTED, "Did you mean RAFTLOG_MEMBERS?"),
        ("RAFTLOG_HOSTS", "ws://10.0.0.1:1, ws://10.0.0.2:1", "Did you mean RAFTLOG_MEMBERS?"),
        ("RAFTLOG_CLUSTER_MEMBERS", f'"{LISTED}"', "Did you mean RAFTLOG_MEMBERS?"),
        ("RAFTLOG_NODES", "a=10.0.0.1:1,b=10.0.0.2:1", "Did you mean RAFTLOG_MEMBERS?"),
        ("RAFTLOG_DATA_DIRECTORY", "/srv/raft", "Did you mean RAFTLOG_DATA_DIR?"),
        ("RAFT_MEMBERS", LISTED, "Did you mean RAFTLOG_MEMBERS?"),
        ("MEMBERS", LISTED, "Did you mean RAFTLOG_MEMBERS?"),
        ("raftlog_members", LISTED, "Did you mean RAFTLOG_MEMBERS?"),
        ("RAFT_LOG_DATA_DIR", "/srv/raft", "Did you mean RAFTLOG_DATA_DIR?"),
        ("RATFLOG_CLUSTER", "shop", "Did you mean RAFTLOG_CLUSTER?"),
        ("\ufeffRAFTLOG_DATA_DIR", "/srv/raft", "byte order mark"),
    ],
)
def test_a_variable_that_is_meant_for_a_key_is_refused(monkeypatch, name, text, advice):
    monkeypatch.setenv(name, text)
    assert name.lstrip("\ufeff") in problems()
    assert advice in problems()


@pytest.mark.parametrize(
    ("name", "value", "key"),
    [
        ("RAFTLOG_MEMBERS", MEMBERS, "MEMBERS"),
        ("RAFTLOG_DATA_DIR", "/srv/raft", "DATA_DIR"),
        ("RAFT_LOG", {"MEMBERS": MEMBERS}, "MEMBERS"),
        ("RAFTLOG_CONFIG", {"MEMBERS": MEMBERS}, "MEMBERS"),
    ],
)
def test_a_django_setting_that_is_meant_for_a_key_is_refused(settings, name, value, key):
    setattr(settings, name, value)
    assert f"The Django setting {name} is not read. Set RAFTLOG[{key!r}] instead." in problems()


def test_a_project_may_read_names_of_its_own_into_the_dictionary(settings, monkeypatch):
    monkeypatch.setenv("RAFTLOG_PEERS", LISTED)
    settings.RAFTLOG_MEMBERS = MEMBERS
    settings.RAFTLOG = {"NODE_ID": "b", "MEMBERS": MEMBERS}
    assert problems() == ""


def test_the_names_of_other_programs_are_left_alone(settings, monkeypatch):
    others = {"RAFT_ELECTION_TIMEOUT": "1s", "DRAFT_DATABASE": "x", "CHAT_PEERS": "ws://chat:1", "RAFTLOG_PORT": "1"}
    for name, text in others.items():
        monkeypatch.setenv(name, text)
    settings.MAX_TEAM_MEMBERS = 5
    settings.CHAT_PEERS = {"eu": "wss://chat.example.com/socket"}
    settings.MINECRAFT_SERVERS = ["ws://one.example.com/play", "ws://two.example.com/play"]
    assert problems() == ""


def test_a_lazy_setting_of_the_project_is_not_evaluated(settings):
    """It may query the database, which reads these settings again."""
    evaluated = []
    text = lazy(lambda: evaluated.append("text") or "", str)()
    settings.STAFF_MEMBERS = SimpleLazyObject(lambda: evaluated.append("object") or [])
    settings.MEMBERS_URL, settings.MEMBERSHIP_TIERS, settings.DRAFT_STATES = text, {"gold": text}, [("new", text)]
    assert problems() == ""
    assert evaluated == []


def test_a_test_run_may_replace_the_dictionary(settings, monkeypatch):
    monkeypatch.setattr(environment, "_ignored", set())
    settings.RAFTLOG_MEMBERS = MEMBERS
    conf.absorb_environment()
    assert problems() == ""


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        ({"DATA_DIR": '"/srv/raft"'}, "RAFTLOG['DATA_DIR'] has quotes"),
        ({"DATA_DIR": '"/srv/raft" # the log'}, "which no shell has expanded"),
        ({"DATA_DIR": "/srv/raft\n"}, "RAFTLOG['DATA_DIR'] has white space"),
        ({"DATA_DIR": "~/raft"}, "'~/raft', which no shell has expanded"),
        ({"DATA_DIR": "$HOME/raft"}, "'$HOME/raft', which no shell has expanded"),
        ({"NODE_ID": "'d'", "ADDRESS": "ws://h:1", "MEMBERS": MEMBERS}, "RAFTLOG['NODE_ID'] has quotes"),
        ({"BACKUP_STORAGE": "\ufeffbackups"}, "has a byte order mark"),
        ({"WEB_SERVER": "http://127.0.0.1:1"}, "must not have a scheme"),
        ({"METRICS_TOKEN": f"{KEY}\n"}, "RAFTLOG['METRICS_TOKEN'] has white space"),
        ({"SECRET_KEYS": [f"{KEY}\n"]}, "RAFTLOG['SECRET_KEYS'][0] has white space"),
        ({"SECRET_KEYS": [f"{KEY}\r\n".encode()]}, "RAFTLOG['SECRET_KEYS'][0] has white space"),
        ({"SECRET_KEYS": [f'"{KEY}"']}, "RAFTLOG['SECRET_KEYS'][0] has quotes"),
        ({"SECRET_KEYS": [f'"{KEY}', f'{OTHER_KEY}"']}, "RAFTLOG['SECRET_KEYS'][0] has quotes"),
    ],
)
def test_a_value_with_stray_characters_is_refused_without_showing_a_secret(raw, words):
    assert words in problems(raw)
    assert KEY not in problems(raw)


def test_other_secrets_are_taken_as_they_are(settings):
    typed, random = f'"{OTHER_KEY}"\n', b" \xff\x00" * 8
    loaded = conf.load_settings({"SECRET_KEYS": [random, typed], "RETIRED_SECRET_KEYS": [typed]})
    assert loaded.secret_keys == [random, typed.encode()]
    assert typed.encode() in loaded.retired_secret_keys
    settings.SECRET_KEY = OTHER_KEY
    clean = conf.load_settings({}).secret_keys
    settings.SECRET_KEY = f"{OTHER_KEY}\n"
    assert conf.load_settings({}).secret_keys != clean


@pytest.mark.parametrize("typed", ["WSS://h:1", "wss://h:1/", "Wss://h:1//"])
def test_an_address_is_read_like_its_clean_form(typed):
    for raw in {"ADDRESS": typed}, {"MEMBERS": {"node1": f" {typed}\n"}}:
        loaded = conf.load_settings(raw)
        assert (loaded.address, loaded.members, loaded.uses_tls) == ("wss://h:1", {"node1": "wss://h:1"}, True)
