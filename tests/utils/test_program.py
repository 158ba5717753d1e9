"""Deployments use the program that runs the project's management commands."""

import json
import os
import subprocess
import sys

import pytest

from raftlog.utils import program

SCRIPT = f"#!{sys.executable}\nfrom django.core.management import execute_from_command_line as run\nrun()\n"
PROBE = "import json; from raftlog.utils import program; print(json.dumps([program.name(), program.argv()]))"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["shop-manage", "python -m django"])
def test_the_program_that_was_run_is_found(tmp_path, name):
    script = tmp_path / "shop-manage"
    script.write_text(SCRIPT)
    script.chmod(0o755)
    argv = [str(script)] if name == script.name else [sys.executable, "-m", "django"]
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "raftlog.testing.node_settings"}
    command = [argv[0].replace(str(tmp_path), "."), *argv[1:], "shell", "-v0", "-c", PROBE]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
    assert json.loads(done.stdout) == [name, argv]


def test_the_advice_to_migrate_names_an_alias_other_than_default():
    assert program.migrate_command("default", "shop") == "manage.py migrate shop"
    assert program.migrate_command("replicated") == "manage.py migrate --database=replicated"
