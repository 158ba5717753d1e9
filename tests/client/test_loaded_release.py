"""A web process tells the node what it has loaded, and no other process does (rule: noticing a release)."""

from decimal import Decimal

import msgspec
import pytest
from django.utils.functional import SimpleLazyObject

from raftlog.client import loaded_release
from raftlog.client.loaded_release import LoadedRelease, decode_release
from raftlog.raft.log.markers import WEB_RELEASE
from raftlog.utils import clock
from tests.lone_process import run_alone

SETUP = "import django; django.setup()\n"
REQUEST = "from django.core.signals import request_started; request_started.send(None)\n"
# A program, whether it reports, and whether it does so with its settings.
PROCESSES = {
    "wsgi": ("from django.core.wsgi import get_wsgi_application; get_wsgi_application()", True, True),
    "asgi": ("from django.core.asgi import get_asgi_application; get_asgi_application()", True, True),
    "late entry point": (SETUP + "import django.core.asgi\n" + REQUEST, True, False),
    "command": (SETUP + "import django.core.wsgi", False, False),
    "tests": (
        "import django.test.utils\n" + SETUP + "django.test.utils.setup_test_environment()\n" + REQUEST,
        False,
        False,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PROCESSES)
def test_only_a_web_process_reports(tmp_path, name):
    program, reports, has_settings = PROCESSES[name]
    (tmp_path / "raft").mkdir()
    (marker := tmp_path / "raft" / WEB_RELEASE).touch()
    done = run_alone(tmp_path, program, apps=[])
    assert done.returncode == 0, done.stderr
    release = decode_release(marker.read_bytes())
    assert (release is not None, bool(release and release.settings)) == (reports, has_settings)


@pytest.mark.slow
def test_a_web_process_that_was_loaded_before_the_nodes_first_start_reports_with_its_first_request(tmp_path):
    (tmp_path / "raft").mkdir()
    marker = tmp_path / "raft" / WEB_RELEASE
    done = run_alone(tmp_path, f"{PROCESSES['wsgi'][0]}\nopen({str(marker)!r}, 'w').close()\n{REQUEST}", apps=[])
    assert done.returncode == 0, done.stderr
    assert decode_release(marker.read_bytes()).settings


def test_an_older_process_does_not_replace_the_report_of_a_newer_one(tmp_path, settings):
    settings.RAFTLOG = {"DATA_DIR": tmp_path}
    newer = msgspec.json.encode(LoadedRelease(clock.wall_microseconds() / 1e6, "/srv/2"))
    (tmp_path / WEB_RELEASE).write_bytes(newer)
    loaded_release._report()
    assert (tmp_path / WEB_RELEASE).read_bytes() == newer
    (tmp_path / WEB_RELEASE).write_bytes(msgspec.json.encode(LoadedRelease(1.0, "/srv/0" * 100)))
    loaded_release._report()
    assert decode_release((tmp_path / WEB_RELEASE).read_bytes()) == loaded_release.own_release()


def digest_of(settings, value, directory="/"):
    settings.EXAMPLE = value
    return loaded_release._digest_settings(str(directory))["EXAMPLE"]


@pytest.mark.parametrize(
    ("first", "second"),
    [(17, 71), ({"a": [Decimal(1)]}, {"a": [Decimal(2)]}), (None, ""), ("\udc80", "\udc81")],
    ids=ascii,
)
def test_other_values_have_other_digests(settings, first, second):
    assert digest_of(settings, first) != digest_of(settings, second)


def test_an_order_an_address_and_a_link_make_no_difference(settings, tmp_path):
    never = SimpleLazyObject(lambda: pytest.fail("it was evaluated"))
    assert digest_of(settings, ["a", "b", object(), never]) == digest_of(settings, ["b", "a", object(), never])
    (current := tmp_path.resolve() / "current").symlink_to(real := tmp_path.resolve() / "1")
    assert digest_of(settings, current / "media", current / "shop") == digest_of(
        settings, real / "media", real / "shop"
    )
