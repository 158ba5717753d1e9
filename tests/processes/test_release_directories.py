"""A project whose releases each have a directory, with a `current` link and a link to one SQLite file."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.parts]

MANAGE = "import sys\nfrom django.core.management import execute_from_command_line\nexecute_from_command_line(sys.argv)"
SETTINGS = """
from pathlib import Path
BASE_DIR = Path(__file__).resolve().parent
SECRET_KEY, ALLOWED_HOSTS = "0123456789abcdefghij" * 3, ["shop.example"]
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "raftlog"]
DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
STATIC_URL, STATIC_ROOT = "/static/", BASE_DIR / "static"
"""
WRITE = "from django.contrib.auth.models import Group as G; print(G.objects.create(name=G.objects.count()).pk)"


def release(site, number):
    directory = site / f"releases/{number}"
    directory.mkdir(parents=True)
    (site / "shared").mkdir(exist_ok=True)
    (directory / "manage.py").write_text(MANAGE)
    (directory / "site_settings.py").write_text(SETTINGS)
    (directory / "db.sqlite3").symlink_to(site / "shared/db.sqlite3")
    (directory / "venv").symlink_to(sys.prefix)
    (site / "current").unlink(missing_ok=True)
    (site / "current").symlink_to(directory)
    return directory


def manage(site, *arguments, **variables):
    directory = (site / "current").resolve()
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": f"{directory}:{ROOT}"}
    environment |= {"DJANGO_SETTINGS_MODULE": "site_settings", **variables}
    command = [directory / "venv/bin/python", "manage.py", *arguments]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return " ".join(done.stdout.split())


@pytest.mark.parametrize("is_log_beside_link", [False, True])
def test_the_second_release_writes_to_the_log_of_the_first(tmp_path, is_log_beside_link):
    first = release(tmp_path, 1)
    variables = {"RAFTLOG_DATA_DIR": str(first / "raft")} if is_log_beside_link else {}
    manage(tmp_path, "migrate", **variables)
    release(tmp_path, 2)
    assert manage(tmp_path, "shell", "-v0", "-c", WRITE) == "1"
    if is_log_beside_link:
        (first / "raft").rename(tmp_path / "shared/raft")
    shutil.rmtree(first)
    assert manage(tmp_path, "shell", "-v0", "-c", WRITE) == "2"


@pytest.mark.parametrize("has_shell", [True, False])
def test_no_file_of_raft_deploy_names_one_release(tmp_path, has_shell):
    site = tmp_path / "shop"
    first, current = release(site, 1), site / "current"
    manage(site, "raft", "deploy", "--user=daemon", **({"PWD": str(current)} if has_shell else {}))
    files = {path.name: path.read_text() for path in (*first.glob("deploy/*"), site / "shop.env")}
    assert [name for name, text in files.items() if "releases" in text] == []
    assert {
        f"WorkingDirectory={current}",
        f'Environment="PWD={current}"',
        f"EnvironmentFile={site}/shop.env",
        f"ExecStart={current}/venv/bin/python {current}/manage.py raft run",
        "ExecReload=/bin/sh -c 'kill -HUP $MAINPID'",
    } <= set(files["shop-node.service"].splitlines())
    assert f"ExecStart={current}/venv/bin/python -m gunicorn" in files["shop-web.service"]
    assert f"alias {current}/static/;" in files["shop-nginx.conf"]
    assert f'PYTHONPATH="{current}:' in files["shop.env"]
