"""README's example works as it is printed: its code blocks are taken from README.md and run on three hosts.

The steps that adopt an existing database are taken from docs/is-it-for-you.md, to which README links for them.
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
    item = models.ForeignKey(Item, on_delete=models.PROTECT)
    quantity = models.IntegerField()
    placed_at = models.DateTimeField(auto_now_add=True)
"""
STOCK = "from shop.models import Item; Item.objects.create(pk=3, stock=10)"
SETUP_PAGES = {"new": "README.md", "data": "docs/is-it-for-you.md"}


def example(name):
    """The python block that follows `<!-- example: name -->` in README.md."""
    text = (ROOT / "README.md").read_text()
    match = re.search(rf"<!-- example: {name} -->\n```python\n(.*?)```", text, re.DOTALL)
    assert match, f"README.md has no example {name!r}"
    return match[1]


def steps(setup):
    """(node ids, arguments of manage.py) of each line of a setup path."""
    text = (ROOT / SETUP_PAGES[setup]).read_text()
    (block,) = re.findall(rf"<!-- setup: {setup} -->\n```sh\n(.*?)```", text, re.DOTALL)
    lines = [re.fullmatch(r"python manage\.py (.*?) +# on (a|a, b and c)", line) for line in block.splitlines()]
    assert all(lines), block
    return [("abc" if "b" in line[2] else "a", line[1].split()) for line in lines]


def transcript():
    """(arguments of manage.py, lines of output) of each command in README's console block."""
    text = (ROOT / "README.md").read_text()
    (block,) = re.findall(r"<!-- example: cluster -->\n```console\n(.*?)```", text, re.DOTALL)
    commands = [part.splitlines() for part in block.split("$ python manage.py ")[1:]]
    return [(command.split(), output) for command, *output in commands]


def without_election(output):
    """Remove the leader and the term, which differ between runs."""
    return re.sub(r"\w+ leads in term \d+", "a node leads", output)


def start(hosts):
    for host in hosts.values():
        host.start()
    for host in hosts.values():
        wait_until(lambda host=host: "listening on" in host.output(), f"{host.node_id} runs")
    wait_until(lambda: "leads in term" in hosts["a"].run("raft", "status").stdout, "a leader")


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


@pytest.mark.long("clusters")
@pytest.mark.parametrize("setup", ["new", "data"])
def test_the_example_of_the_readme_works_on_three_hosts_with_either_setup(setup, hosts):
    a, b, _ = hosts.values()
    if setup == "data":
        a.manage("migrate", "-v0", STOCK="1")
        a.manage("shell", "-c", STOCK, STOCK="1")
    checked = a.run("raft", "check-host")
    assert checked.returncode == (setup == "data"), checked.stdout
    assert ("raft init --adopt" in checked.stdout) == (setup == "data")
    for node_ids, arguments in steps(setup):
        if arguments == ["raft", "run"]:
            start(hosts)
        else:
            assert node_ids == "a"
            a.manage(*arguments, answers="yes\n")
    if setup == "new":
        a.manage("shell", "-c", STOCK)
    called = b.run("shell", "-c", example("use"))
    assert "# raises ValueError: only 8 left" in example("use")
    assert called.stderr.endswith("ValueError: only 8 left\n"), called.stderr
    order = "from shop.models import Order\nprint('ordered', Order.objects.get().quantity)"
    assert "ordered 2" in b.manage("shell", "-c", order)
    query = "from shop.models import Item\nprint('left', Item.objects.get(pk=3).stock)"
    for host in hosts.values():
        wait_until(lambda host=host: "left 8" in host.manage("shell", "-c", query), "every host has applied it")


def test_the_subcommands_print_what_the_readme_shows(hosts, tmp_path):
    a = hosts["a"]
    start(hosts)
    (port,) = free_ports(1)
    address = f"ws://127.0.0.1:{port}"
    d = hosts["d"] = ProjectHost(tmp_path / "d", "d", "")
    settings = (tmp_path / "a/project/settings.py").read_text()
    settings += f"RAFTLOG.update(NODE_ID='d', ADDRESS={address!r})\n"
    (tmp_path / "d/project/settings.py").write_text(settings)
    d.start()
    wait_until(lambda: "listening on" in d.output(), "d runs")
    wait_until(lambda: "3 of 3 up" in a.run("raft", "status").stdout, "all members are up")
    commands = transcript()
    assert [arguments[1] for arguments, _ in commands] == ["status", "members", "add", "remove"]
    for arguments, shown in commands:
        printed = a.manage(*(argument.replace("ws://10.0.0.4:8000", address) for argument in arguments))
        for line in shown:
            assert without_election(line) in without_election(printed).splitlines()
