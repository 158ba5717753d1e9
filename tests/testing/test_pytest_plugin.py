"""The pytest plugin works in another project: the one of docs/howto/testing.md."""

import re

import pytest

from tests.testing.project_runs import ROOT, run, run_pytest

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

PAGE = ROOT / "docs" / "howto" / "testing.md"
FILES = re.compile(r"<!-- file: (\S+) -->\n```python\n(.*?)```", re.DOTALL)
SETTINGS = """
SECRET_KEY = "tests of a project"
INSTALLED_APPS = ["django.contrib.contenttypes", "raftlog", "shop"]
INSTALLED_APPS += ["raftlog.contrib.locks", "sequences"]
DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": "project.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True
"""


CONTRIB_APPS = """
import pytest
from django.db import transaction
from raftlog.contrib.locks import lock
from sequences import get_next_value


def use(number):
    with transaction.atomic():
        assert get_next_value("invoice") == number
    with lock("till", ttl=30) as lease:
        return lease.token


def test_inline(raft_inline):
    assert use(1) < use(2)
    assert {entry.command for entry in raft_inline.entries} == {"raftlog_locks.acquire", "raftlog_locks.release"}


def test_cluster(raft_cluster):
    cluster = raft_cluster(nodes=3)
    first, killed = use(1), cluster.kill_leader()
    assert use(2) > first
    cluster.restart(killed)
    cluster.assert_equal()
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    directory = tmp_path_factory.mktemp("project")
    (directory / "shop").mkdir()
    (directory / "shop" / "__init__.py").touch()
    (directory / "settings.py").write_text(SETTINGS)
    (directory / "pytest.ini").write_text("[pytest]\npython_files = test_*.py\n")
    (directory / "contrib_apps.py").write_text(CONTRIB_APPS)
    for name, text in FILES.findall(PAGE.read_text()):
        (directory / name).write_text(text)
    return directory


def test_the_examples_of_the_page_pass_under_pytest(project):
    ran = run_pytest(project, "--ds=settings", "-W", "error", "-v")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    written = sum(text.count("def test_") for name, text in FILES.findall(PAGE.read_text()) if name.startswith("test_"))
    assert f"{written} passed" in ran.stdout


def test_contrib_apps_work_with_both_fixtures(project):
    ran = run_pytest(project, "--ds=settings", "-W", "error", "-o", "python_files=contrib_apps.py", "contrib_apps.py")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "2 passed" in ran.stdout


def test_the_examples_of_the_page_pass_under_djangos_runner(project):
    ran = run(project, "-m", "django", "test", "shop", DJANGO_SETTINGS_MODULE="settings")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "Ran 2 tests" in ran.stderr


def test_a_project_without_raftlog_does_not_notice_it(tmp_path):
    (tmp_path / "test_plain.py").write_text(
        "import sys\n\ndef test_plain():\n    assert 'django.db' not in sys.modules\n"
        "\ndef test_asks(raft_inline):\n    pass\n"
    )
    ran = run_pytest(tmp_path, "-p", "no:django", "--strict-markers", "-W", "error", "-q", "--rootdir", str(tmp_path))
    assert "1 passed, 1 error" in ran.stdout, ran.stdout + ran.stderr
    assert "raftlog's fixtures need Django's settings" in ran.stdout
