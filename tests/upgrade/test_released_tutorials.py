"""The projects of both tutorials, as the last release printed them, run on the working tree with their databases."""

import pytest

from tests import services
from tests.processes.tutorial import NODES, Tutorial
from tests.upgrade.builds import extract_release
from tests.waiting import wait_until

pytestmark = pytest.mark.long("upgrade")

ADD_PRODUCT = "from catalog.models import Product; Product.objects.create(name='New ale', price=1)"
PRODUCTS = "from catalog.models import Product; print(*Product.objects.order_by('pk'), sep=', ')"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    services.program("curl")
    return extract_release(tmp_path_factory.mktemp("release"), "docs/tutorial.md", "docs/tutorial-state.md").directory


@pytest.fixture(params=["release", "working tree"])
def first_build(request, release):
    """The directory of the build that creates the project's databases, or None for the working tree."""
    return release if request.param == "release" else None


def use_working_tree(tutorial, release):
    def build():
        return tutorial.manage("a", "shell", "-v", "0", "-c", "import raftlog; print(raftlog.__file__)")

    if release is not None:
        assert build().startswith(str(release))
        tutorial.environment["PYTHONPATH"] = tutorial.environment["PYTHONPATH"].removeprefix(f"{release}:")
        assert not build().startswith(str(release))


def test_the_project_with_replicated_state(tmp_path, release, first_build):
    """The second part, in the playground, enrolls users for the flag that the first part has stored."""
    with Tutorial(tmp_path, release / "docs/tutorial-state.md", installed=first_build) as tutorial:
        playground = [kind for kind, _, _ in tutorial.blocks].index("playground")
        tutorial.follow(part=slice(playground))
        use_working_tree(tutorial, first_build)
        tutorial.manage("a", "migrate")
        tutorial.follow(part=slice(playground, None))
        assert "beta is full" in tutorial.printed[-1]


def test_the_whole_site(tmp_path, release, first_build):
    with Tutorial(tmp_path, release / "docs/tutorial.md", setup="data", installed=first_build) as tutorial:
        tutorial.follow()
        use_working_tree(tutorial, first_build)
        for node_id in NODES:
            tutorial.kill(node_id)
            tutorial.start(node_id)
        wait_until(lambda: all(tutorial.output(node_id).count("listening on") == 2 for node_id in NODES), "restarts")
        wait_until(tutorial.leader, "a leader")
        tutorial.manage("a", "migrate")
        tutorial.manage("b", "shell", "-c", ADD_PRODUCT)
        assert tutorial.manage("c", "shell", "-v", "0", "-c", PRODUCTS) == "Old ale, Ale, New ale\n"
        wait_until(tutorial.databases_are_equal, "the databases of all nodes are equal")
