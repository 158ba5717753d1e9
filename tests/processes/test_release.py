"""The files that `.ci/long distribution` has built into dist/, which a user gets from the package index."""

import os
import re
import subprocess
import sys
import tarfile
import urllib.request
import zipfile
from email import message_from_bytes

import pytest

import raftlog
from tests import services
from tests.marks import VENDORS
from tests.processes.tutorial import DATABASE_PREFIX, NODES, ROOT, Tutorial, tutorial_followed
from tests.waiting import wait_until

pytestmark = pytest.mark.long("distribution")

NAME = f"raftlog-{raftlog.__version__}"
SETTINGS = """
INSTALLED_APPS += ["raftlog", "raftlog.contrib.locks"]
MIDDLEWARE = ["raftlog.middleware.ServiceUnavailableMiddleware", *MIDDLEWARE]
DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
"""
USE = """
from django.contrib.auth.models import User
from django.test import Client
from raftlog.contrib.locks import lock
with lock("invoice") as lease:
    print("token", lease.token)
User.objects.create_superuser("admin", "admin@example.com", "admin")
client = Client(SERVER_NAME="localhost")
client.login(username="admin", password="admin")
page = client.get("/admin/raftlog/cluster/")
print("page", page.status_code, b"rl-health" in page.content)
"""
PRODUCTS = """
import raftlog
from catalog.models import Product
from django.db import connection
print("site-packages" in raftlog.__file__, connection.vendor, *Product.objects.order_by("pk"), sep=", ")
"""


def run(*command, cwd):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "DJANGO"))}
    done = subprocess.run(
        list(map(str, command)), cwd=cwd, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, f"{command}:\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
    return done.stdout


def built(name):
    path = ROOT / "dist" / name
    if not path.exists():
        services.missing(f"there is no dist/{name}: run .ci/long distribution")
    return path


def committed_files(*paths):
    return set(run("git", "ls-tree", "-r", "--name-only", "HEAD", *paths, cwd=ROOT).splitlines())


def install(requirement, directory, *others):
    """Return the interpreter of a new environment that has only these requirements."""
    run(sys.executable, "-m", "venv", "--without-pip", directory, cwd=directory)
    python = directory / "bin/python"
    run(sys.executable, "-m", "pip", "--python", python, "install", "-q", requirement, *others, cwd=directory)
    return python


@pytest.fixture(scope="module")
def wheel():
    return built(f"{NAME}-py3-none-any.whl")


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    return install(wheel, tmp_path_factory.mktemp("venv"))


@pytest.fixture(scope="module")
def python_with_psycopg(wheel, tmp_path_factory):
    return install(f"{wheel}[postgres]", tmp_path_factory.mktemp("venv"))


@pytest.fixture(params=VENDORS)
def engine(request):
    """The vendor, and the arguments of Tutorial for it."""
    if request.param == "sqlite":
        yield request.param, {"python": request.getfixturevalue("python")}
        return
    server = services.postgresql("public")
    variables = {f"PG{key}": str(server[key]) for key in ("HOST", "PORT", "USER")}
    yield request.param, {"python": request.getfixturevalue("python_with_psycopg"), "postgresql": variables}
    for node_id in NODES:
        subprocess.run(["dropdb", "--force", DATABASE_PREFIX + node_id], env=os.environ | variables, check=True)


def test_the_wheel_has_every_file_of_the_package_and_no_other(wheel):
    names = {name for name in zipfile.ZipFile(wheel).namelist() if not name.startswith(f"{NAME}.dist-info/")}
    assert names == committed_files("raftlog")


def test_the_source_distribution_has_the_package_and_its_documents():
    with tarfile.open(built(f"{NAME}.tar.gz")) as archive:
        names = {member.name.removeprefix(f"{NAME}/") for member in archive if member.isfile()}
    documents = {"CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "README.md", "SECURITY.md"}
    generated = {"PKG-INFO", "setup.cfg", *(name for name in names if name.startswith("raftlog.egg-info/"))}
    assert names - generated == committed_files("raftlog", "docs", "MANIFEST.in", "pyproject.toml") | documents


def test_the_metadata_has_the_license_and_the_version_of_the_changelog(wheel):
    archive = zipfile.ZipFile(wheel)
    metadata = message_from_bytes(archive.read(f"{NAME}.dist-info/METADATA"))
    newest = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert metadata["Version"] == newest
    assert metadata["License-Expression"] == "BSD-3-Clause"
    assert archive.read(f"{NAME}.dist-info/licenses/LICENSE") == (ROOT / "LICENSE").read_bytes()


def test_the_description_renders_on_pypi_with_the_examples_of_readme(wheel, tmp_path):
    metadata = zipfile.ZipFile(wheel).read(f"{NAME}.dist-info/METADATA").decode()
    description = metadata.partition("\n\n")[2]
    (tmp_path / "description.md").write_text(description)
    html = run(install("readme-renderer[md]", tmp_path), "-m", "readme_renderer", "description.md", cwd=tmp_path)
    assert "<h1" in html
    assert not re.findall(r'(?:href|src)="(?!https://|#)[^"]*', html)
    examples = re.findall(r"```.*?```", description, re.DOTALL)
    assert examples
    assert [example for example in examples if example not in (ROOT / "README.md").read_text()] == []


def test_a_new_project_works_without_a_node(python, tmp_path):
    run(python, "-m", "django", "startproject", "mysite", ".", cwd=tmp_path)
    with (tmp_path / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    manage = [python, "manage.py"]
    run(*manage, "migrate", "--verbosity=0", cwd=tmp_path)
    run(*manage, "check", "--fail-level=ERROR", cwd=tmp_path)
    printed = run(*manage, "shell", "-v", "0", "-c", USE, cwd=tmp_path)
    assert "token 1" in printed
    assert "page 200 True" in printed
    assert "raft run" in run(*manage, "raft", "run", "--help", cwd=tmp_path)


@pytest.mark.parametrize(("setup", "products"), [("new", "Ale"), ("data", "Old ale, Ale")])
def test_the_tutorial_ends_with_a_site_that_survives_its_leader(tmp_path, engine, setup, products):
    vendor, options = engine
    with Tutorial(tmp_path, setup=setup, **options) as tutorial:
        tutorial.follow()
        tutorial.kill(leader := tutorial.leader())
        for node_id in NODES.replace(leader, ""):
            assert tutorial.manage(node_id, "shell", "-v", "0", "-c", PRODUCTS) == f"True, {vendor}, {products}\n"
            with urllib.request.urlopen(f"{tutorial.address(node_id)}/admin/login/", timeout=30) as page:
                assert b"Django administration" in page.read()
        tutorial.start(leader)
        wait_until(lambda: tutorial.output(leader).count("listening on") == 2, "the old leader runs again")
        assert tutorial.manage(leader, "shell", "-v", "0", "-c", PRODUCTS).endswith(f"{products}\n")


@pytest.mark.parametrize(("source", "default"), [("wheel", "postgresql"), ("git", "sqlite")])
def test_a_project_adds_replicated_state(wheel, tmp_path, tmp_path_factory, source, default):
    requirement = f"{wheel}[testing]" if source == "wheel" else f"raftlog[testing] @ git+{ROOT.as_uri()}"
    python = install(requirement, tmp_path_factory.mktemp("venv"), "pytest-django", "psycopg[binary]")
    with tutorial_followed(tmp_path, default, python=python) as tutorial:
        assert "site-packages" in tutorial.manage("b", "shell", "-c", "import raftlog; print(raftlog.__file__)")
