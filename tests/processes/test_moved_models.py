"""Beside `default`, `migrate` names a model that has become replicated, and the guide's recipe moves its rows."""

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT
from tests.marks import VENDORS
from tests.processes.recipe_project import ROUTING, arguments, evaluate, recipe_project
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
        for line in recipe(ROUTING, "move").splitlines():
            host.manage(*arguments(line), "--noinput")

        assert "no longer read" not in host.manage("migrate")
        assert evaluate(cluster["b"], IMPORTS, ROWS) == before != []
        add = IMPORTS + "tag = Tag.objects.create()\nProduct.objects.create().tags.add(tag)"
        assert evaluate(cluster["b"], add, "tag.pk") > 7
