"""A key without a constraint works across the two databases, and a query that would need both is refused."""

import pytest

from tests.contrib.beside_default.two_databases import ADMIN_SETTINGS, Project

pytestmark = pytest.mark.slow

MODELS = """
class Network(ReplicatedModel):
    pass

class Address(ReplicatedModel):
    name = models.CharField(max_length=20, default="a")
    network = models.ForeignKey(Network, models.CASCADE, null=True, blank=True)
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, **LOOSE)

    class Meta:
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["owner", "name"], name="one_name")]

class Quota(ReplicatedModel):
    user = models.OneToOneField(settings.AUTH_USER_MODEL, **LOOSE)

class Ticket(models.Model):
    address = models.ForeignKey(Address, **LOOSE)

class Comment(models.Model):
    ticket = models.ForeignKey(Ticket, models.CASCADE)

class Label(models.Model):
    address = models.OneToOneField(Address, primary_key=True, **LOOSE)
    text = models.CharField(max_length=20, blank=True)
"""
ROWS = """
manage("check")
manage("makemigrations", "shop")
manage("migrate")
ada, bob = User.objects.create(username="ada", is_staff=True, is_superuser=True), User.objects.create(username="bob")
address = Address.objects.create(owner=ada)
ticket = Ticket.objects.create(address=address)
Comment.objects.create(ticket=ticket)
"""
COMMANDS = """
from django.contrib.auth.models import User
from raftlog import command

@command(time_limit=30)
def allocate(username: str) -> str:
    address = User.objects.get(username=username).address_set.create(name="allocated")
    address.refresh_from_db()
    return f"{address.owner.username} {address.ticket_set.count()}"
"""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_keys_work_in_both_directions(project):
    program = """
from django.core.exceptions import ValidationError
from django.forms import modelform_factory, modelformset_factory
from django.utils.functional import SimpleLazyObject
from shop.commands import allocate

Quota.objects.create(user=SimpleLazyObject(lambda: ada))
Label.objects.create(address=address)
assert Ticket.objects.get().address.owner.quota.user == ada
assert Address.objects.get().label.address.ticket_set.get() == ticket
[user] = User.objects.filter(pk=ada.pk).prefetch_related("quota", "address_set__ticket_set", "address_set__label")
assert list(user.address_set.all()[0].ticket_set.all()) == [ticket]
assert Comment.objects.prefetch_related("ticket__address__owner")[0].ticket.address.owner == ada
assert Comment.objects.select_related().get().ticket.address == address
assert Address.objects.filter(owner=ada, owner__pk__in=[ada.pk], owner__isnull=False).order_by("owner").count() == 1
assert not Address.objects.filter(owner__in=User.objects.none())
assert Address(owner=ada)._state.db == "replicated" and Ticket(address=address)._state.db == "default"

Form = modelform_factory(Address, fields=["name", "owner"])
assert not Form({"name": "a", "owner": ada.pk}).is_valid()
bob.address_set.add(Form({"name": "b", "owner": ada.pk}).save())
with pytest.raises(ValidationError, match="owner"):
    Address(owner_id=99).full_clean()
assert allocate.propose("bob") == "bob 0"
manage("dumpdata", "shop", "--database=default")
assert len(modelformset_factory(Label, fields=["text"], extra=0)().forms) == 1
assert "shop.label" in connections["default"].creation.serialize_db_to_string()

key = bob.pk
bob.delete()
address.delete()
assert Address.objects.filter(owner=key).count() == 2 and Ticket.objects.count() == 1
"""
    project.write("commands", COMMANDS)
    project.run(MODELS, ROWS + program)


def test_the_next_router_chooses_the_database_of_a_user(project):
    settings = """
class Replicas:
    def db_for_read(self, model, **hints):
        return "replica"

DATABASES["replica"] = dict(DATABASES["default"])
DATABASE_ROUTERS.append(Replicas())
"""
    project.run(MODELS, ROWS + "assert Address.objects.get().owner._state.db == 'replica'", settings)


@pytest.mark.parametrize("parameters", ["self, model", "self, model, **hints"])
def test_no_join_or_check_asks_the_projects_own_router(project, parameters):
    settings = f"""
class Tenants:
    is_required = False

    def db_for_read({parameters}):
        if self.is_required:
            raise LookupError("no tenant is selected")

    db_for_write = db_for_read

DATABASE_ROUTERS.append(Tenants())
"""
    program = """
from django.db import router

manage("makemigrations", "shop")
manage("migrate")
tickets, comments = Ticket.objects.using("default"), Comment.objects.using("default")
comments.create(ticket_id=tickets.create(address_id=1).pk)
router.routers[-1].is_required = True
manage("check")
assert comments.filter(ticket__address=1, ticket__in=tickets.all()).select_related("ticket").get().ticket.address_id
assert tickets.filter(comment__isnull=False).union(tickets.all()).count() == 1
with pytest.raises(NotSupportedError, match="needs shop.Address, which is in 'replicated', and shop.Ticket, which is"):
    tickets.filter(address__name="a").count()
"""
    project.run(MODELS, program, settings)


def test_a_join_or_subquery_is_refused_although_default_has_an_old_table(project):
    program = """
from django.db.models import Count, Exists, F, FilteredRelation, OuterRef

with connections["default"].schema_editor() as editor:
    editor.create_model(Network)
    editor.create_model(Address)
for relation, query in [
    ("Address.owner", lambda: Address.objects.filter(owner__username="ada")),
    ("Address.owner", lambda: Address.objects.select_related("owner")),
    ("Address.owner", lambda: Address.objects.values("owner__username")),
    ("Address.owner", lambda: Address.objects.filter(owner__in=User.objects.all())),
    ("Address.owner", lambda: User.objects.annotate(Count("address"))),
    ("Address.owner", lambda: User.objects.aggregate(Count("address"))),
    ("Address.owner", lambda: User.objects.exclude(address__name="a")),
    ("Address.owner", lambda: User.objects.filter(Exists(Address.objects.filter(owner=OuterRef("pk"))))),
    ("Address.owner", lambda: User.objects.values("pk").union(Address.objects.order_by().values("owner"))),
    ("Address.owner", lambda: User.objects.alias(own=FilteredRelation("address")).filter(own__name="a")),
    ("Quota.user", lambda: User.objects.select_related("quota")),
    ("Ticket.address", lambda: Ticket.objects.order_by("address")),
    ("Label.address", lambda: Label.objects.order_by("address")),
    ("Ticket.address", lambda: Ticket.objects.annotate(name=F("address__name"))),
    ("Ticket.address", lambda: Ticket.objects.filter(address__name="a").update(address=address)),
    ("Ticket.address", lambda: Comment.objects.filter(ticket__address__name="a").delete()),
]:
    with pytest.raises(NotSupportedError, match=f"shop.{relation} .* cannot cross databases, so (use|fetch)"):
        list(query())
assert not Address.objects.using("default").filter(network__in=Network.objects.all()).select_related("network")
"""
    project.run(MODELS, ROWS + program)


def test_a_join_whose_field_has_no_model_is_left_alone(project):
    program = """
from django.db.models.sql.datastructures import Join

field = models.ForeignObject(Ticket, models.DO_NOTHING, from_fields=[None], to_fields=[None])
field.get_joining_fields = lambda: [(User._meta.pk, Ticket._meta.pk)]
users = User.objects.all()
users.query.join(Join("shop_ticket", users.query.get_initial_alias(), "ticket", "INNER JOIN", field, False))
assert list(users) == [ada]
"""
    project.run(MODELS, ROWS + program)


def test_a_query_does_not_read_the_settings_again(project):
    program = """
from unittest import mock

with mock.patch("raftlog.conf.Reader", side_effect=AssertionError):
    str(Address.objects.select_related("network").filter(network__in=Network.objects.all()).query)
    Ticket(address=address)
"""
    project.run(MODELS, ROWS + program)


def test_a_dump_with_natural_keys_can_be_loaded(project):
    program = f"""
for format in "json", "xml":
    path = {str(project.directory)!r} + "/dump." + format
    manage("dumpdata", "shop", "--database=replicated", "--natural-foreign", "--format", format, "--output", path)
    Address.objects.update(owner=bob)
    manage("loaddata", path, "--database=replicated")
    assert Address.objects.get().owner == ada
"""
    project.run(MODELS, ROWS + program)


URLS = """
from django.contrib import admin
from django.contrib.auth.models import User
from django.urls import path
from shop.models import *

def inline(model):
    return type("Inline", (admin.TabularInline,), {"model": model})

site = admin.AdminSite()
site.register(User, fields=["username"], search_fields=["username"], ordering=["pk"], inlines=[inline(Address)])
site.register(
    Address,
    list_display=["name", "owner", "network"],
    list_filter=[("owner", admin.RelatedOnlyFieldListFilter)],
    autocomplete_fields=["owner"],
    inlines=[inline(Ticket)],
)
site.register(Ticket, list_display=["id", "address"], list_filter=["address"], raw_id_fields=["address"])
site.register(Comment, list_display=["id", "ticket"], list_select_related=["ticket__address"])
site.register(Label, list_display=["address", "text"], list_editable=["text"])
urlpatterns = [path("", site.urls)]
"""
CLIENT = """
from django.test import Client
client = Client()
client.force_login(ada)

def get(path):
    response = client.get(path)
    assert response.status_code == 200, path
    return response.content.decode()

def post(path, data):
    response = client.post(path, data)
    assert response.status_code == 302, response.content.decode()

def one_new(prefix):
    return {f"{prefix}-TOTAL_FORMS": 1, f"{prefix}-INITIAL_FORMS": 0}
"""


def test_the_pages_of_the_admin_work(project):
    program = """
Address.objects.create(owner=bob)
Label.objects.create(address=address)
assert f"owner__id__exact={bob.pk}" in get("/shop/address/?_facets=1&o=2")
assert ">bob</td>" not in get(f"/shop/address/?owner__id__exact={ada.pk}")
assert "Address object" in get(f"/shop/ticket/?_facets=1&o=-2&address__id__exact={address.pk}")
assert "bob" in get("/autocomplete/?app_label=shop&model_name=address&field_name=owner&term=b")
for page in "shop/comment", "shop/label", "shop/address/add", "auth/user/add":
    get(f"/{page}/")
for page in f"shop/address/{address.pk}", f"shop/ticket/{ticket.pk}", f"auth/user/{bob.pk}":
    get(f"/{page}/change/")
    get(f"/{page}/delete/")
post("/shop/ticket/add/", {"address": address.pk})
edit = {"form-TOTAL_FORMS": 1, "form-INITIAL_FORMS": 1, "form-0-address": address.pk, "form-0-text": "x", "_save": 1}
post("/shop/label/", edit)
assert Label.objects.get().text == "x"
post(f"/auth/user/{bob.pk}/delete/", {"post": "yes"})
post(f"/shop/address/{address.pk}/delete/", {"post": "yes"})
assert (User.objects.count(), Address.objects.count(), Ticket.objects.count()) == (1, 1, 2)
get("/shop/address/")
get("/shop/ticket/")
"""
    project.write("urls", URLS)
    project.run(MODELS, ROWS + CLIENT + program, ADMIN_SETTINGS)


@pytest.mark.parametrize("atomic_requests", [(), ("default",), ("default", "replicated")], ids=str)
def test_a_change_form_is_saved_with_its_inlines_or_not_at_all(project, atomic_requests):
    program = """
from unittest import mock
from django.contrib.admin import ModelAdmin

def counts():
    return User.objects.count(), Address.objects.count(), Ticket.objects.count()

forms = [
    ("/auth/user/add/", {"username": "eve", "address_set-0-name": "e"} | one_new("address_set")),
    ("/shop/address/add/", {"name": "n", "owner": bob.pk} | one_new("ticket_set")),
]
with mock.patch("django.forms.ModelForm.has_changed", return_value=True):  # a ticket has nothing to fill in
    with mock.patch.object(ModelAdmin, "response_add", side_effect=ZeroDivisionError):
        for path, data in forms:
            with pytest.raises(ZeroDivisionError):
                client.post(path, data)
    assert counts() == (2, 1, 1)
    for path, data in forms:
        post(path, data)
assert counts() == (3, 3, 2)
assert Address.objects.get(name="e").owner.username == "eve"
"""
    settings = "".join(f"DATABASES[{alias!r}]['ATOMIC_REQUESTS'] = True\n" for alias in atomic_requests)
    project.write("urls", URLS)
    project.run(MODELS, ROWS + CLIENT + program, ADMIN_SETTINGS + settings)


def test_the_check_reports_each_relation_that_cannot_cross(project):
    models = """
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.db.models.fields.related import RelatedField

class Tags(RelatedField):  # like that of django-taggit, it is no ManyToManyField
    many_to_many = True

    def __init__(self, to):
        super().__init__(rel=models.ManyToManyRel(self, to))

    def contribute_to_related_class(self, cls, related):
        pass

class Note(models.Model):
    content_type = models.ForeignKey("contenttypes.ContentType", models.CASCADE)
    object_id = models.BigIntegerField()
    about = GenericForeignKey()

class Flag(ReplicatedModel):
    fine = models.ForeignKey("auth.User", related_name="+", **LOOSE)
    cascading = models.ForeignKey("auth.User", models.CASCADE, db_constraint=False, related_name="+")
    constrained = models.OneToOneField("auth.User", models.DO_NOTHING, related_name="+")
    groups = models.ManyToManyField("auth.Group", db_constraint=False)
    notes = GenericRelation(Note)
    tags = Tags(Note)
    content_type = models.ForeignKey("contenttypes.ContentType", **LOOSE)
    object_id = models.BigIntegerField()
    about = GenericForeignKey()
    peers = models.ManyToManyField("self", through="Pair")

class Pair(models.Model):
    one = models.ForeignKey(Flag, related_name="+", **LOOSE)
    other = models.ForeignKey(Flag, related_name="+", **LOOSE)

class Child(Note, ReplicatedModel):
    parent = models.OneToOneField(Note, parent_link=True, **LOOSE)
"""
    program = """
from raftlog.checks import check_parts
[message] = [message for message in check_parts() if message.id == "raftlog.E018"]
assert message.msg.partition(":")[0].replace("shop.", "").split(", ") == [
    "Child.about", "Child.parent", "Flag.about", "Flag.cascading", "Flag.constrained", "Flag.groups", "Flag.notes",
    "Flag.peers", "Flag.tags",
], message
assert "cascading = models.ForeignKey('auth.User', on_delete=models.DO_NOTHING, db_constraint=False)" in message.hint
assert "silence raftlog.E018" in message.hint  # or makemigrations would refuse the step that it advises
"""
    project.run(models, program)
