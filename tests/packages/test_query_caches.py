"""A package that caches all queries answers those of the project's tables, and none of raftlog's."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests import services
from tests.lone_process import run_alone
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
INSTALLED_APPS.insert({position}, {app!r})
CACHALOT_DATABASES = ["default"]
CACHEOPS = dict.fromkeys(["*.*", "raftlog_locks.Claim"], {{"ops": "all", "timeout": 60}})
CACHEOPS["migrations.*"] = None  # cacheops cannot read these rows back
CACHEOPS_REDIS = {redis!r}
"""
CACHED_APPS = """
import django
django.setup()
from django.apps import apps
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

def is_cached(model):
    list(model.objects.all())
    with CaptureQueriesContext(connection) as queries:
        list(model.objects.all())
    return not queries

call_command("migrate", verbosity=0)
print(*sorted({model._meta.app_label for model in apps.get_models() if is_cached(model)}))
"""
REQUIREMENTS = {"cachalot": ["django-cachalot==2.9.1"], "cacheops": ["django-cacheops==7.2", "funcy"]}


@pytest.fixture
def redis_url():
    with tempfile.TemporaryDirectory() as directory:  # a socket's path must be short
        socket = Path(directory, "redis")
        command = [services.program("redis-server"), "--port", "0", "--unixsocket", socket, "--save", ""]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
            wait_until(socket.exists)
            yield f"unix://{socket}"
            server.terminate()


@pytest.mark.parametrize("app", REQUIREMENTS)
def test_raftlogs_tables_are_not_cached_in_either_order_of_the_apps(tmp_path, app, redis_url):
    command = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path, *REQUIREMENTS[app]]
    if subprocess.run(command, check=False).returncode:
        services.missing(f"could not fetch {REQUIREMENTS[app]}")
    for position in (0, 99):
        settings = SETTINGS.format(position=position, app=app, redis=redis_url)
        done = run_alone(tmp_path, CACHED_APPS, apps=["raftlog.contrib.locks"], settings=settings)
        assert done.stdout.split() == ["auth", "contenttypes"], done.stderr
