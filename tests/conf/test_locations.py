"""All releases of a project find the same default data directory (rule: linked database)."""

import json

import pytest

from raftlog import conf
from raftlog.exceptions.storage import StorageError
from raftlog.node.start_checks import check_before_opening
from raftlog.operations.data_location import data_dir_warning
from tests.raft.log.helpers import opened


@pytest.fixture
def release(tmp_path, settings, monkeypatch):
    """Return a function that makes a release the running one, and returns the directory of its link."""
    (tmp_path / "shared").mkdir()

    def release(number, place=".", target="shared/db.sqlite3"):
        settings.BASE_DIR = tmp_path / f"releases/{number}"
        link = settings.BASE_DIR / place / "db.sqlite3"
        link.parent.mkdir(parents=True)
        link.symlink_to(tmp_path / target)
        monkeypatch.setitem(settings.DATABASES, "file", {"ENGINE": "django.db.backends.sqlite3", "NAME": link})
        return link.parent

    return release


def load():
    return conf.load_settings({"DATABASE": "file"})


def make_log(parent, cluster_id="c" * 32):
    opened(parent / "raft", cluster_id=cluster_id).close()
    return parent / "raft"


def test_a_new_log_is_beside_the_target_which_need_not_exist_yet(release, tmp_path):
    release(1)
    assert load().data_dir == tmp_path / "shared/raft"
    assert data_dir_warning(load()) == ""


def test_a_link_to_a_directory_gives_a_path_that_outlasts_the_release(release, settings, tmp_path):
    (link := release(1) / "data").symlink_to(tmp_path / "shared")
    settings.DATABASES["file"]["NAME"] = link / "db.sqlite3"
    assert load().data_dir == tmp_path / "shared/raft"


@pytest.mark.parametrize("place", [".", "src/var"])
def test_a_log_beside_the_link_is_found_from_each_release_until_it_is_moved(release, tmp_path, place):
    log = make_log(release(1, place))
    assert load().data_dir == log
    make_log(release(2, place), cluster_id="")  # as a node leaves it that has refused to start
    assert load().data_dir == log
    release(3, place)
    assert load().data_dir == log
    assert str(log) in data_dir_warning(load())
    moved = log.rename(tmp_path / "shared/raft")
    assert load().data_dir == moved


def test_the_log_of_a_neighbour_with_another_database_is_not_used(release, tmp_path):
    make_log(release(1, target="shared/other.sqlite3"))
    release(2)
    assert load().data_dir == tmp_path / "shared/raft"


def test_the_log_of_another_database_in_the_shared_directory_is_not_used(release, tmp_path):
    (make_log(tmp_path / "shared") / "database").write_text(json.dumps(["../other.sqlite3"]))
    directory = release(1)
    assert load().data_dir == directory / "raft"


def test_several_logs_are_named_instead_of_chosen(release):
    logs = [make_log(release(number)) for number in (1, 2)]
    release(3)
    [problem] = conf.find_problems({"DATABASE": "file"})
    assert all(str(log) in problem.message for log in logs)


def test_a_node_does_not_create_the_volume_that_a_link_leads_into(release, tmp_path):
    release(1, target="volume/db.sqlite3")
    with pytest.raises(StorageError, match="volume does not exist"):
        check_before_opening(load())


def test_a_data_directory_in_the_project_is_named_unless_it_is_on_a_volume(settings, tmp_path, monkeypatch):
    settings.BASE_DIR = tmp_path
    by_default = conf.load_settings({})  # without a SQLite file, as on PostgreSQL
    assert f"DATA_DIR ({tmp_path / 'raft'}) is inside the project" in data_dir_warning(by_default)
    monkeypatch.setattr("os.path.ismount", lambda path: path == tmp_path / "raft")
    assert data_dir_warning(by_default) == ""
