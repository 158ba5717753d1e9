"""The tutorial of docs/tutorial.md works as it is printed."""

import urllib.request

import pytest

from tests.processes.tutorial import NODES, Tutorial
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

OLD = "from catalog.models import Product; print('old', Product.objects.get(name='Old ale').price)"
COUNT = "from catalog.models import Picture; print('pictures', Picture.objects.count())"


STEPS = [
    "run",
    "write",
    "write",
    "append",
    "run",
    "run",
    "append",
    "run",
    "runserver",
    "append",
    "run",
    "terminals",
    "run",
    "shell",
]


def test_a_project_with_data_comes_from_startproject_to_three_equal_databases(tmp_path):
    """The setup path for a new project is followed in tests/browser/test_admin.py."""
    with Tutorial(tmp_path, setup="data") as tutorial:
        assert [kind for kind, _, _ in tutorial.blocks] == STEPS
        tutorial.follow()
        wait_until(lambda: "pictures 1" in tutorial.manage("c", "shell", "-v", "0", "-c", COUNT), "c has it")
        for node_id in NODES:
            address = tutorial.address(node_id)
            with urllib.request.urlopen(f"{address}/admin/login/", timeout=30) as page:
                assert b"Django administration" in page.read()
            with urllib.request.urlopen(f"{address}/static/admin/css/base.css", timeout=30) as style:
                assert b"--primary" in style.read()
        wait_until(tutorial.databases_are_equal, "the databases of all nodes are equal")
        assert "old 300" in tutorial.manage("c", "shell", "-v", "0", "-c", OLD)
