"""Beside `default`, `migrate` names a model that has become replicated, and the guide's recipe moves its rows."""

import itertools
import shutil

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT
from tests.marks import VENDORS
from tests.processes.recipe_project import MODELS as PREAMBLE
from tests.processes.recipe_project import MOVING, arguments, begin, evaluate, recipe_project
from tests.recipes import recipe

pytestmark = pytest.mark.long("scenarios")

MODELS = """
class Account(ReplicatedModel):
    pass

class Tag(models.Model):
    created = models.DateTimeField(auto_now_add=True)

class Product(models.Model):
    tags = models.ManyToManyField(Tag)
"""
IMPORTS = "from shop.models import Product, Tag\n"
ROWS = "[[each.pk, tag.pk, str(tag.created)] for each in Product.objects.all() for tag in each.tags.all()]"


@pytest.mark.parametrize("has_table", [False, True], ids=["missing", "empty"])
@pytest.mark.parametrize("vendor", VENDORS)
def test_a_model_moves_with_its_rows(tmp_path, vendor, has_table):
    with recipe_project(tmp_path, (vendor, "replicated"), settings="", models=MODELS, files={}) as cluster:
        host, models = cluster["a"], cluster.project / "shop/models.py"
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        host.manage("migrate", *["--database=default"] * has_table)
        before = evaluate(host, IMPORTS + "Product.objects.create().tags.add(Tag.objects.create(pk=7))", ROWS)

        models.write_text(models.read_text().replace("(models.Model)", "(ReplicatedModel)"))
        for options in ([], ["--database=replicated"]):
            assert "no longer read: shop.Product, shop.Product_tags, shop.Tag." in host.manage("migrate", *options)
        with pytest.raises(RaftlogError, match="raft move"):
            evaluate(cluster["b"], IMPORTS, ROWS)
        for line in recipe(MOVING, "move").splitlines():
            host.manage(*arguments(line), "--noinput")

        assert "no longer read" not in host.manage("migrate")
        assert evaluate(cluster["b"], IMPORTS, ROWS) == before != []
        add = IMPORTS + "tag = Tag.objects.create()\nProduct.objects.create().tags.add(tag)"
        assert evaluate(cluster["b"], add, "tag.pk") > 7


SHARED_DEFAULT = 'DATABASES["default"]["NAME"] = BASE_DIR.parent / "shared.sqlite3"'
KILL = """
import os
from django.core.management import call_command
from raftlog.contrib.beside_default.moving import move
from raftlog.contrib.beside_default.moving import old_tables
module, name = {step}
setattr(module, name, lambda *arguments: os.kill(os.getpid(), 9))
call_command("raft", "move", "--noinput")
"""
STEPS = [
    "old_tables, 'begin_leaving'",
    "move, '_fill_new_tables'",
    "move, '_compare'",
    "move, '_carry_sequence'",
    "old_tables, 'finish_leaving'",
]


def route_to(cluster, *, is_replicated):
    base = "ReplicatedModel" if is_replicated else "models.Model"
    (cluster.project / "shop/models.py").write_text(PREAMBLE + MODELS.replace("(models.Model)", f"({base})"))
    shutil.rmtree(cluster.project / "shop/__pycache__", ignore_errors=True)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("vendor", VENDORS)
def test_a_move_that_is_killed_at_any_step_is_finished_on_another_host(tmp_path, vendor):
    """Each round moves the models one way, and the next round moves them back."""
    with recipe_project(tmp_path, (vendor, "replicated"), settings=SHARED_DEFAULT, models=MODELS, files={}) as cluster:
        one, other = cluster["a"], cluster["b"]
        cluster.begin()
        add = IMPORTS + "Product.objects.create().tags.add(Tag.objects.create())"
        rows = evaluate(one, add, ROWS)
        for step, is_replicated in itertools.product(STEPS, [True, False]):
            route_to(cluster, is_replicated=is_replicated)
            one.manage("migrate")
            with pytest.raises(RaftlogError, match="ended with -9"):
                one.shell(KILL.format(step=step))
            other.manage("raft", "move", "--noinput")
            *earlier, _ = after = evaluate(one, add, f"sorted({ROWS})")
            assert earlier == rows
            rows = after


def test_moving_back_is_refused_if_each_host_has_its_own_default(tmp_path):
    models = MODELS.replace("(models.Model)", "(ReplicatedModel)")
    with recipe_project(tmp_path, ("sqlite", "replicated"), settings="", models=models, files={}) as cluster:
        begin(cluster)
        host = cluster["a"]
        before = evaluate(host, IMPORTS + "Product.objects.create().tags.add(Tag.objects.create())", ROWS)
        route_to(cluster, is_replicated=False)
        host.manage("migrate")

        with pytest.raises(RaftlogError, match="This host's 'default' is not that of b, c"):
            host.manage("raft", "move", "--noinput")
        route_to(cluster, is_replicated=True)
        assert evaluate(host, IMPORTS, ROWS) == before
