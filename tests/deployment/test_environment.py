"""`raft deploy` notices each setting that the services would lack, and prints only its name."""

import sys

import pytest
from django.core.exceptions import ImproperlyConfigured

from raftlog.contrib.deploy.environment import service_environment
from raftlog.utils import program

pytestmark = [pytest.mark.slow, pytest.mark.parts]

VALUE = "ops@shop.example"


@pytest.fixture
def write_settings(tmp_path, monkeypatch, settings):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("OPERATOR", VALUE)
    monkeypatch.setattr(program, "argv", lambda: [sys.executable, "-m", "django"])
    settings.SETTINGS_MODULE = "shop_settings"
    header = "import os, time, uuid\nSECRET_KEY = 'fixed'\n"
    return lambda text: (tmp_path / "shop_settings.py").write_text(header + text)


def refusal():
    with pytest.raises(ImproperlyConfigured) as raised:
        service_environment([])
    assert VALUE not in str(raised.value)
    return str(raised.value)


def test_any_setting_that_reads_a_forgotten_variable_is_named(write_settings):
    write_settings("""
ADMINS = os.environ.get("OPERATOR", "").split()
SHOP = {"contact": os.environ.get("OPERATOR")}
STARTED = time.time()
if "OPERATOR" in os.environ:
    CLIENT_ID = uuid.uuid4()
""")
    assert "other values for ADMINS, CLIENT_ID, SHOP than" in refusal()
    assert service_environment(["OPERATOR"]).variables["OPERATOR"] == VALUE


def test_a_setting_that_differs_in_each_process_is_only_noted(write_settings):
    write_settings("WORKER = os.getpid()\nENVIRONMENT = dict(os.environ)")
    [note] = service_environment([]).notes
    assert note.startswith("Each process has its own value for ENVIRONMENT, WORKER, which")
    assert VALUE not in note


def test_a_secret_key_must_be_fixed(write_settings):
    write_settings("SECRET_KEY = uuid.uuid4().hex")
    assert "other values for SECRET_KEY than" in refusal()
