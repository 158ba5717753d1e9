"""The tutorials work as they are printed."""

import json
import urllib.request

import pytest
from websockets.sync.client import connect

from tests import services
from tests.processes.tutorial import NODES, Tutorial
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

OLD = "from catalog.models import Product; print('old', Product.objects.get(name='Old ale').price)"
COUNT = "from catalog.models import Picture; print('pictures', Picture.objects.count())"


STEPS = ["run", "write", "write", "append", "run", "run", "append", "run", "terminals", "run", "shell"]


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


def test_the_shop_tutorial_works_although_its_leader_is_killed(tmp_path):
    services.program("curl")
    with Tutorial(tmp_path, "docs/tutorial-shop.md") as tutorial:
        kinds = [kind for kind, _, _ in tutorial.blocks]
        assert (kinds.count("prints"), kinds.count("kill"), kinds.count("create")) == (6, 1, 4)
        code = [text for kind, _, text in tutorial.blocks if kind in ("append", "write", "create")]
        assert sum(bool(line.strip()) for text in code for line in text.splitlines()) < 150
        tutorial.follow()
        wait_until(tutorial.databases_are_equal, "the databases of all nodes are equal")
        with connect(f"{tutorial.address('c')}/changes/".replace("http", "ws"), origin=tutorial.address("c")) as page:
            page.send(json.dumps({"subscribe": ["shop.seat"]}))
            assert json.loads(page.recv(30))["type"] == "subscribed"
            tutorial.manage("b", "shell", "-c", "Seat.objects.create()")
            assert json.loads(page.recv(30))["rows"][0]["model"] == "shop.seat"
