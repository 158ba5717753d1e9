"""A project that moves nothing does not notice the guard, whichever database is down."""

import socket

import pytest

from tests.operations.moving.project import stock_project

pytestmark = [pytest.mark.processes, pytest.mark.postgresql, pytest.mark.long("integration")]

MODELS = "class Item(models.Model):\n    pass"


def test_a_local_model_works_while_the_replicated_server_does_not_answer(tmp_path):
    with stock_project(tmp_path, "sqlite", "postgresql") as project, socket.create_server(("127.0.0.1", 0)) as silent:
        project.define(MODELS)
        project.run("call_command('makemigrations'); call_command('migrate')")
        project.add_raftlog()
        host, port = silent.getsockname()
        project.append("project_settings.py", f"DATABASES['replicated'].update(HOST={host!r}, PORT={port})\n")

        counts, seconds = project.evaluate(
            "[[Item.objects.count(), User.objects.count()], time.monotonic() - start]",
            after="import time; start = time.monotonic()",
        )

        assert counts == [0, 0]
        assert seconds < 20
