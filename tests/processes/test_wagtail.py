"""A new Wagtail site runs on three hosts as its page says, and its search finds what any host has published."""

import pytest

from tests import services
from tests.packages.__main__ import install
from tests.packages.packages import PACKAGES
from tests.processes.tutorial import NODES, Tutorial, wait_until

pytestmark = [pytest.mark.long("suites"), pytest.mark.timeout(1200)]

SEARCH = "from wagtail.models import Page; print([page.title for page in Page.objects.search({!r})[:99]])"
# An editor publishes one page after the other. Each line says how many are saved.
EDIT = """
from home.models import HomePage
home = HomePage.objects.get(slug="home")
for number in range(12):
    page = home.add_child(instance=HomePage(title=f"Draft {number}", slug=f"green-{number}"))
    page.title = f"Green tea {number}"
    page.save_revision().publish()
    home.refresh_from_db()
    print(number + 1, flush=True)
"""
UPLOAD = """
import io, PIL.Image
from django.core.files.images import ImageFile
from wagtail.images.models import Image
PIL.Image.new("RGB", (40, 30)).save(data := io.BytesIO(), "PNG")
Image.objects.create(title="Cup", file=ImageFile(data, "cup.png")).get_rendition("width-20")
"""
RENDITION = """
import PIL.Image
from wagtail.images.models import Rendition
print(PIL.Image.open(Rendition.objects.get().file.path).size)
"""


@pytest.fixture(scope="module")
def wagtail(tmp_path_factory):
    (package,) = (package for package in PACKAGES if package.name == "wagtail")
    try:
        return install(package, tmp_path_factory.mktemp("packages"))
    except SystemExit as error:
        return services.missing(str(error))


def found(tutorial, node, word) -> int:
    return tutorial.manage(node, "shell", "-v", "0", "-c", SEARCH.format(word)).count("tea")


def test_pages_of_one_host_are_found_on_the_others_though_the_leader_is_killed(tmp_path, wagtail):
    with Tutorial(tmp_path, "docs/howto/recipes.md", installed=wagtail, section="Wagtail") as tutorial:
        tutorial.follow()
        assert "Hot tea" in tutorial.printed[-1]
        tutorial.manage("a", "shell", "-v", "0", "-c", UPLOAD)
        assert "(20, 15)" in tutorial.manage("c", "shell", "-v", "0", "-c", RENDITION)
        leader = tutorial.leader()
        editor, reader = (node for node in NODES if node != leader)
        with tutorial.popen(editor, "shell", "-v", "0", "-c", EDIT) as editing:
            assert editing.stdout.readline() == "1\n"
            tutorial.kill(leader)
            rest = editing.stdout.read()
        assert rest.endswith("12\n"), rest
        tutorial.start(leader)
        for node in (reader, leader):
            wait_until(lambda node=node: found(tutorial, node, "green") == 12, f"{node} finds all pages")
            assert not found(tutorial, node, "draft")
        wait_until(tutorial.databases_are_equal, "the databases of all nodes are equal")
        digest = tutorial.manage(reader, "raft", "check-replicas")
        assert "a, b, c are identical" in digest, digest
