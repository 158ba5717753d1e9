"""An allocator of IP addresses that was written for stock Django on PostgreSQL moves as the guide says."""

import pytest

from tests.contrib.beside_default.moving.project import stock_project
from tests.marks import VENDORS
from tests.processes.recipe_project import MOVING, arguments
from tests.recipes import recipe

pytestmark = pytest.mark.long("setups")

MODELS = '''
from django.conf import settings
from django.db.models.signals import post_save
from django.dispatch import receiver

class Label(models.Model):
    name = models.CharField(max_length=40)

class Resource(models.Model):
    changed = models.DateTimeField(auto_now=True)
    labels = models.ManyToManyField(Label)

class Network(Resource):
    prefix = models.CharField(max_length=20, unique=True)
    parent = models.ForeignKey("self", models.PROTECT, null=True, related_name="children")

    def path(self):
        return [*(self.parent.path() if self.parent else []), self.prefix]

    def allocate(self, owner):
        host = (self.addresses.aggregate(last=models.Max("host"))["last"] or 0) + 1
        return self.addresses.create(host=host, owner=owner)

class Address(Resource):
    in_network = models.ForeignKey(Network, models.CASCADE, related_name="addresses")
    host = models.IntegerField()
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT, related_name="addresses")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["in_network", "host"], name="one_host")]

class Change(models.Model):
    """The audit trail."""

    subject = models.ForeignKey(Address, models.DO_NOTHING, db_constraint=False, related_name="trail")
    at = models.DateTimeField(auto_now_add=True)

@receiver(post_save, sender=Address)
def audit(instance, **kwargs):
    Change.objects.create(subject=instance)
'''
SEED = """migrations.RunPython(lambda apps, editor: [
    apps.get_model("shop", "Label").objects.using(editor.connection.alias).create(name=name) for name in ("lab", "dmz")
])"""
TESTS = """
from django.contrib.auth.models import User
from django.test import TestCase
from shop.models import Address, Label, Network

class AllocatorTests(TestCase):
    databases = "__all__"

    def setUp(self):
        self.ada, root = User.objects.create(username="ada"), Network.objects.create(prefix="10/8")
        self.network = root.children.create(prefix="10.1/16")

    def test_an_address_has_an_owner_a_path_and_a_trail(self):
        self.network.allocate(self.ada)
        address = Address.objects.get(pk=self.network.allocate(self.ada).pk)
        self.assertEqual((address.host, address.owner, address.trail.count()), (2, self.ada, 1))
        self.assertEqual(address.in_network.path(), ["10/8", "10.1/16"])
        self.assertEqual(self.ada.addresses.count(), 2)

    def test_the_labels_are_seeded(self):
        self.assertEqual(sorted(Label.objects.values_list("name", flat=True)), ["dmz", "lab"])
"""
FILL = """
call_command("migrate")
Label.objects.filter(name="lab").delete()
network = Network.objects.create(prefix="10/8").children.create(prefix="10.1/16")
for name in ("ada", "bob", "eve"):
    network.allocate(User.objects.create(username=name)).labels.set(Label.objects.all())
Address.objects.get(host=3).delete()
"""
ROWS = """[
    [[row.pk, row.changed, row.owner.username, row.in_network.path()] for row in Address.objects.order_by("pk")],
    [list(model.objects.order_by("pk").values()) for model in (Label, Change, Resource.labels.through)],
]"""
AS_THE_HINT_SAYS = MODELS.replace("USER_MODEL, models.PROTECT", "USER_MODEL, models.DO_NOTHING, db_constraint=False")


@pytest.mark.parametrize("has_raftlog", [False, True], ids=["new-cluster", "running-cluster"])
@pytest.mark.parametrize("vendor", VENDORS)
def test_the_app_keeps_its_rows_and_its_tests_pass(tmp_path, vendor, has_raftlog):
    with stock_project(tmp_path, "postgresql", vendor) as project:
        project.define(MODELS)
        project.write("shop/tests.py", TESTS)
        project.manage("makemigrations", "shop")
        project.add_migration("0002_seed", "0001_initial", SEED)
        before = project.evaluate(ROWS, after=FILL)
        assert "Ran 2 tests" in project.manage("test", "shop", "--noinput")
        project.add_raftlog()
        if has_raftlog:
            project.manage("migrate")

        project.replicate("shop")
        assert "db_constraint=False" in project.manage("check", code=1)
        project.define(AS_THE_HINT_SAYS)
        project.manage("makemigrations", "shop")
        for line in recipe(MOVING, "move").splitlines():
            project.manage(*arguments(line), answer="yes\n")

        assert project.evaluate(ROWS) == before
        allocate = "User.objects.get(username='bob').delete()\nnetwork = Network.objects.get(prefix='10.1/16')"
        assert project.evaluate("network.allocate(User.objects.first()).pk", after=allocate) == 6
        assert "Ran 2 tests" in project.manage("test", "shop", "--noinput")
