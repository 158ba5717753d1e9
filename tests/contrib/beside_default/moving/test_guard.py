"""A project that moves nothing does not notice the guard, whichever database is down."""

import socket

import pytest

from tests.contrib.beside_default.moving.project import stock_project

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


def test_a_model_of_a_third_database_works_while_default_is_down(tmp_path):
    with stock_project(tmp_path, "postgresql") as project, socket.socket() as closed:
        project.define(MODELS)
        project.append("project_settings.py", f"DATABASES['third'] = {project.another_database('sqlite', 'c')!r}\n")
        project.run("call_command('makemigrations'); call_command('migrate', database='third')")
        project.add_raftlog()
        project.write("third.py", "class Router:\n    def db_for_read(self, model, **hints):\n        return 'third'")
        closed.bind(("127.0.0.1", 0))
        host, port = closed.getsockname()
        project.append("project_settings.py", "DATABASE_ROUTERS += ['third.Router']\n")
        project.append("project_settings.py", f"DATABASES['default'].update(HOST={host!r}, PORT={port})\n")

        assert project.evaluate("Item.objects.count()") == 0
