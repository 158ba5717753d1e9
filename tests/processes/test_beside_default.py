"""The recipes for locks, upgrades and caches work as printed if the replicated alias is beside a stock `default`."""

import contextlib
import sqlite3
import subprocess
import urllib.request

import pytest

from tests.hosts import TIMEOUT
from tests.marks import VENDORS
from tests.processes.recipe_project import ROUTER, arguments, evaluate, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

LOCKS, CHANGES = "docs/howto/locks.md", "docs/howto/changes.md"
RECIPES, OPERATIONS = "docs/howto/recipes.md", "docs/operations"
MODELS = """
class Item(ReplicatedModel):
    name = models.CharField(max_length=40)

class Article(ReplicatedModel):
    price = models.IntegerField()

class Visit(models.Model):
    pass
"""
SETTINGS = """
INSTALLED_APPS += ["sequences", "django.contrib.staticfiles"]
ROOT_URLCONF = "mysite.urls"
STATIC_URL, STATIC_ROOT = "static/", BASE_DIR / "static"
"""
FILES = {
    "shop/apps.py": """
from django.apps import AppConfig

class ShopConfig(AppConfig):
    name = "shop"

    def ready(self):
        import shop.cache
""",
    "mysite/urls.py": """
from django.http import HttpResponse
from django.urls import path
from shop.cache import get_article

urlpatterns = [path("price/", lambda request: HttpResponse(get_article(1).price))]
""",
    "shop/management/commands/tick.py": """
from django.core.management import BaseCommand
from shop.models import Item

class Command(BaseCommand):
    def handle(self, **options):
        Item.objects.create(name="tick")
""",
    "date": "#!/bin/sh\necho 2026-01-01T00:00\n",  # all hosts run the cron job in the same minute
}
NEXT_RELEASE = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.AddField(name, "note", models.TextField(null=True)) for name in ("item", "visit")]
"""


def run_on_all_hosts(cluster, script):
    with contextlib.ExitStack() as stack:
        processes = {host: stack.enter_context(in_background(cluster, host, script)) for host in cluster}
        codes = [process.wait(TIMEOUT) for process in processes.values()]
    cluster.wait_all_applied(TIMEOUT)
    return codes


def logs(cluster):
    return "".join((host.directory / "background.log").read_text() for host in cluster)


def query_default(host, sql):
    with contextlib.closing(sqlite3.connect(host.directory / "local.sqlite3")) as default:
        return default.execute(sql).fetchall()


@pytest.fixture(scope="module", params=VENDORS)
def cluster(request, tmp_path_factory):
    """A new cluster, which the recipe for containers has migrated from all hosts at once."""
    settings = "\n".join([recipe(RECIPES, "settings"), recipe(CHANGES, "settings"), SETTINGS])
    files = FILES | {"shop/cache.py": recipe(CHANGES, "cache")}
    directory, setup = tmp_path_factory.mktemp("beside"), (request.param, "replicated")
    with recipe_project(directory, setup, settings=settings, models=MODELS, files=files) as made:
        (made.project / "date").chmod(0o755)
        made.start()
        made.wait_for_leader(TIMEOUT)
        assert run_on_all_hosts(made, recipe(LOCKS, "deploy")) == [0] * 3, logs(made)
        yield made


def test_each_host_migrates_its_default_and_one_host_the_replicated_database(cluster):
    assert logs(cluster).count("Applying shop.0001_initial") == 3 + 1
    for host in cluster:
        assert host.query("SELECT count(*) FROM shop_item")
        tables = {name for (name,) in query_default(host, "SELECT name FROM sqlite_master WHERE type = 'table'")}
        assert tables == {"django_migrations", "sqlite_sequence", "django_content_type", "shop_visit"}


def test_a_batch_commits_together_with_its_fencing_token(cluster):
    host = cluster.followers[0]
    imports = "from shop.models import Item\nbatches = lambda: [[Item(name='imported')], [Item(name='imported')]]\n"
    token = evaluate(host, imports + recipe(LOCKS, "lock"), "lease.token")
    assert host.query("SELECT count(*) FROM shop_item WHERE name = 'imported'") == [(2,)]
    assert host.query("SELECT resource, token FROM raftlog_locks_newesttoken") == [("imports", token)]


def test_a_cron_job_runs_on_one_host(cluster):
    script = recipe(LOCKS, "crontab").partition(" && ")[2].replace("\\%", "%")
    codes = run_on_all_hosts(cluster, script)
    assert 0 in codes
    assert set(codes) <= {0, 75}, logs(cluster)  # 75: another host has the lock
    assert cluster["a"].query("SELECT count(*) FROM shop_item WHERE name = 'tick'") == [(1,)]


def test_the_key_of_a_cron_job_does_not_depend_on_the_offset_of_local_time():
    key = recipe(LOCKS, "crontab").partition("--once ")[2].partition(" -- ")[0].replace("\\%", "%")
    script = f"for TZ in CET-1 CEST-2 CET-1; do export TZ; echo {key}; done"
    before, summer, after = subprocess.check_output(["sh", "-c", script]).split()
    assert summer in (before, after)  # a minute may end meanwhile


def test_a_program_runs_on_the_leader_of_an_election(cluster):
    (cluster.project / "cron").write_text("#!/bin/sh\necho cron has started\nexec sleep 600\n")
    (cluster.project / "cron").chmod(0o755)
    with in_background(cluster, cluster["b"], f"exec {recipe(RECIPES, 'cron')}") as supervisor:
        wait_until(lambda: "cron has started" in logs(cluster), "cron has started")
        supervisor.terminate()
        supervisor.wait(TIMEOUT)


def test_all_hosts_share_the_database_cache(cluster):
    cache = "from django.core.cache import cache"
    cluster["a"].manage(*arguments(recipe(RECIPES, "cache")))
    assert evaluate(cluster["a"], cache, "cache.add('price', 3)")
    assert evaluate(cluster["b"], cache, "cache.get('price')") == 3


def test_the_cache_of_a_node_follows_the_changes_of_another_host(cluster):
    def price():
        with urllib.request.urlopen(f"{cluster['a'].http_address}/price/", timeout=TIMEOUT) as response:
            return int(response.read())

    def change(code):
        cluster["b"].shell(f"from shop.models import Article\nArticle.objects.{code}")

    change("bulk_create(Article(pk, 0) for pk in range(1, 1501))")
    assert price() == 0
    change("update(price=1)")
    wait_until(lambda: price() == 1, "the cache has forgotten all articles", timeout=20)
    change("filter(pk=1).update(price=2)")
    wait_until(lambda: price() == 2, "the cache has forgotten one article", timeout=20)


def test_an_app_that_was_installed_earlier_moves_to_the_replicated_database(cluster):
    host, router = cluster["a"], cluster.project / "mysite/routers.py"
    host.manage("migrate", "sequences", "zero", "--database=replicated")
    router.write_text(ROUTER.replace(', "sequences"', ""))
    host.manage("migrate", "--database=replicated")
    host.manage("migrate", "sequences", "zero", "--fake", "--database=default")
    host.manage("migrate")
    next_value = ("from sequences import get_next_value", "get_next_value()")
    assert evaluate(host, *next_value) == 1
    assert "raftlog.W019" in host.manage("check")
    router.write_text(ROUTER)
    assert "no longer read: sequences.Sequence." in host.manage("migrate", "--database=replicated")
    migrate, move = recipe("docs/howto/moving.md", "move").splitlines()
    host.manage(*arguments(migrate))
    host.manage(*arguments(move), "--noinput")
    query_default(host, "DROP TABLE sequences_sequence_moved")
    assert "no longer read" not in host.manage("migrate")
    assert "raftlog.W019" not in host.manage("check")
    assert evaluate(cluster["b"], *next_value) == 2


def test_an_upgrade_migrates_both_databases_of_each_host(cluster):
    steps = recipe(OPERATIONS, "upgrade", marker="on each host")
    for host in cluster:
        for line in steps.splitlines():
            match line.removeprefix("$ "):
                case "sudo systemctl stop shop-web shop-node":
                    assert host.stop(TIMEOUT) == 0
                case "# install the new code":
                    (cluster.project / "shop/migrations/0002_note.py").write_text(NEXT_RELEASE)
                case "sudo systemctl start shop-node":
                    host.start()
                    wait_until(host.status, "the node answers")
                case "sudo systemctl start shop-web":
                    pass  # the node serves the site
                case command:
                    host.manage(*arguments(command))
        assert query_default(host, "SELECT note FROM shop_visit") == []
        cluster.wait_all_applied(TIMEOUT)
        assert [each.query("SELECT count(note) FROM shop_item") for each in cluster] == [[(0,)]] * 3
