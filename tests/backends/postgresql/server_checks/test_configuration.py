"""What `raft deploy` and `raft check-host` tell you to configure agrees with what the check warns of."""

from types import SimpleNamespace

import pytest

from raftlog.backends.postgresql.connecting import connection_parameters
from raftlog.backends.postgresql.server_checks import configuration, survey
from raftlog.conf import load_settings
from raftlog.contrib.deploy.subcommands.deploy import _postgresql_steps

pytest.importorskip("psycopg")

ADDRESS = "host=db dbname=shop"


@pytest.mark.parametrize(
    ("prefix", "kind"), [("ws://10.0.0.", "hostssl"), ("wss://127.0.0.", "hostssl"), ("ws://127.0.0.", "host")]
)
def test_the_lines_ask_for_tls_wherever_the_check_does(settings, monkeypatch, prefix, kind):
    members = {"a": f"{prefix}1:8000", "b": f"{prefix}2:8000"}
    settings.RAFTLOG = {"NODE_ID": "a", "MEMBERS": members}
    monkeypatch.setattr(survey, "is_needed", lambda settings, members: True)
    monkeypatch.setattr("raftlog.contrib.deploy.subcommands.deploy.published_address", lambda alias: ADDRESS)
    monkeypatch.setattr(connection_parameters, "published_address", lambda alias: ADDRESS)

    steps = _postgresql_steps(load_settings(), members, SimpleNamespace(user="shop", workers=2))
    assert any(line.startswith("ssl = on") for line in steps["In this host's postgresql.conf"]) == (kind == "hostssl")
    assert [line.split()[0] for line in steps["In this host's pg_hba.conf"]] == [kind]

    server = SimpleNamespace(database="shop", role="shop", ssl="on")
    missing = configuration._missing_hba_lines(load_settings(), {"b": members["b"]}, server, {})
    assert [line.split()[0] for line in missing] == [kind]
