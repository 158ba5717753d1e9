"""README's example works as it is printed: its code blocks are taken from README.md and run on three hosts.

Three copies of a project made by `startproject` stand for the hosts; only ports and node ids differ from the text.
"""

import re
import subprocess
import sys
from textwrap import indent

import pytest

from raftlog.testing.processes import free_ports
from tests.processes.projects import ROOT, ProjectHost
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

MODELS = """
from django.db import models


class Item(models.Model):
    stock = models.IntegerField()


class Order(models.Model):
    id = models.BigIntegerField(primary_key=True)
    item = models.ForeignKey(Item, on_delete=models.PROTECT)
    quantity = models.IntegerField()
    placed_at = models.DateTimeField()
"""
STOCK = "from shop.models import Item; Item.objects.create(pk=3, stock=10)"


def example(name):
    """The python block that follows `<!-- example: name -->` in README.md."""
    text = (ROOT / "README.md").read_text()
    match = re.search(rf"<!-- example: {name} -->\n```python\n(.*?)```", text, re.DOTALL)
    assert match, f"README.md has no example {name!r}"
    return match[1]


def steps(setup):
    """(node ids, arguments of manage.py) of each line of a setup path."""
    text = (ROOT / "README.md").read_text()
    (block,) = re.findall(rf"<!-- setup: {setup} -->\n```sh\n(.*?)```", text, re.DOTALL)
    lines = [re.fullmatch(r"python manage\.py (.*?) +# on (a|a, b and c)", line) for line in block.splitlines()]
    assert all(lines), block
    return [("abc" if "b" in line[2] else "a", line[1].split()) for line in lines]


@pytest.fixture
def hosts(tmp_path):
    template = tmp_path / "template"
    template.mkdir()
    django = [sys.executable, "-m", "django"]
    subprocess.run([*django, "startproject", "project", str(template)], check=True, timeout=60)
    (template / "shop" / "migrations").mkdir(parents=True)
    for name, text in (("__init__", ""), ("migrations/__init__", ""), ("models", MODELS)):
        (template / "shop" / f"{name}.py").write_text(text)
    (template / "shop" / "commands.py").write_text(example("commands"))
    with (template / "project" / "settings.py").open("a") as file:
        file.write('\nimport os\nINSTALLED_APPS += ["shop"]\nDEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"\n')
    make_migrations = [sys.executable, "manage.py", "makemigrations", "-v0", "shop"]
    subprocess.run(make_migrations, cwd=template, env={"PYTHONPATH": str(ROOT)}, check=True, timeout=60)
    settings = example("settings")
    for number, port in enumerate(free_ports(3), 1):
        assert f"10.0.0.{number}:8000" in settings
        settings = settings.replace(f"10.0.0.{number}:8000", f"127.0.0.1:{port}")
    settings = f"if not os.environ.get('STOCK'):\n{indent(settings, '    ')}"
    hosts = {node_id: ProjectHost(tmp_path / node_id, node_id, settings) for node_id in "abc"}
    try:
        yield hosts
    finally:
        for host in hosts.values():
            host.stop()


@pytest.mark.parametrize("setup", ["new", "data"])
def test_the_example_of_the_readme_works_on_three_hosts_with_either_setup(setup, hosts):
    a, b, _ = hosts.values()
    if setup == "data":
        a.manage("migrate", "-v0", STOCK="1")
        a.manage("shell", "-c", STOCK, STOCK="1")
    checked = a.run("raft", "check")
    assert checked.returncode == (setup == "data"), checked.stdout
    assert ("raft init --adopt" in checked.stdout) == (setup == "data")
    for node_ids, arguments in steps(setup):
        if arguments == ["raft", "run"]:
            for host in hosts.values():
                host.start()
            for host in hosts.values():
                wait_until(lambda host=host: "listening on" in host.output(), f"{host.node_id} runs")
            wait_until(lambda: "leads in term" in a.run("raft", "status").stdout, "a leader")
        else:
            assert node_ids == "a"
            a.manage(*arguments, answers="yes\n")
    if setup == "new":
        a.manage("shell", "-c", STOCK)
    printed = b.manage("shell", "-c", example("use") + "\nprint('ordered', order.quantity)")
    assert "only 8 left\nordered 2" in printed
    look = "from shop.models import Item\nprint('left', Item.objects.get(pk=3).stock)"
    for host in hosts.values():
        wait_until(lambda host=host: "left 8" in host.manage("shell", "-c", look), "every host has applied it")
