"""A change of the project's files counts by their content (rule: noticing a release)."""

import os
import shutil
import sys
from types import SimpleNamespace

import pytest

from raftlog.node.releases import files
from raftlog.node.releases.files import ProjectFiles, watched_files
from raftlog.utils import clock


def loaded(*paths, links=None):
    return ProjectFiles(map(str, paths), links or {}, loaded_at=clock.wall_microseconds() / 1e6)


@pytest.fixture
def module(tmp_path):
    (path := tmp_path / "commands.py").write_text("TAX = 7")
    return path


def test_other_content_is_a_change_until_it_is_undone(module):
    project = loaded(module)
    module.write_text("TAX = 19")
    assert project.change(0).path == str(module)
    module.unlink()
    assert project.change(0).path == str(module)
    module.write_text("TAX = 7")
    assert project.change(0) is None


def test_a_copy_with_the_former_size_and_time_is_a_change_at_the_time_of_the_copy(module):
    os.utime(module, (1, 1))
    project, new = loaded(module), module.with_suffix(".new")
    new.write_text("TAX = 9")
    os.utime(new, (1, 1))
    new.replace(module)
    assert project.change(0).changed_at == module.stat().st_ctime


def test_two_changes_of_one_file_are_told_apart(module):
    project = loaded(module)
    module.write_text("TAX = 19")
    first = project.change(0)
    module.write_text("TAX = 190")
    assert project.change(60) == first
    assert project.change(0).contents != first.contents


def test_a_file_that_was_written_while_the_project_was_loading_counts_as_changed(module):
    assert ProjectFiles([str(module)], {}, loaded_at=module.stat().st_ctime - 1).change(0).path == str(module)


def test_a_new_module_of_commands_is_a_change_and_its_bytecode_is_not(tmp_path):
    (package := tmp_path / "commands").mkdir()
    project = loaded(package, tmp_path / "commands.py")
    (package / "__pycache__").mkdir()
    (package / ".reports.py.swp").touch()
    assert project.change(0) is None
    for path in package / "reports.py", tmp_path / "commands.py":
        path.touch()
        assert project.change(0) is not None
        path.unlink()


def test_a_switched_link_is_a_change(tmp_path):
    (current := tmp_path / "current").symlink_to("1")
    project = loaded(links={f"{current}/manage.py": str(tmp_path.resolve() / "1/manage.py")})
    assert project.change(0) is None
    current.unlink()
    current.symlink_to("2")
    assert project.change(0).path == str(current)


def test_a_named_pipe_is_not_read(tmp_path):
    os.mkfifo(tmp_path / ".env")
    assert loaded(tmp_path / ".env").change(0) is None


def test_what_a_command_may_load_later_is_watched_and_data_is_not(tmp_path, monkeypatch, settings):
    watched = ["helpers.py", "lib/__init__.py", "lib/tax.py", "shop/pdf.py", "shop/templates/mail.txt", "mails/a.html"]
    others = ["db.sqlite3", "media/upload.py", "shop/migrations/__init__.py", "shop/static/app.js", "lib/__pycache__/x"]
    for name in watched + others:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    app = SimpleNamespace(name="shop", path=str(tmp_path / "shop"))
    monkeypatch.setattr(files, "apps", SimpleNamespace(get_app_configs=lambda: [app]))
    monkeypatch.setattr(files, "settings_file", str)
    settings.TEMPLATES = [{"DIRS": [tmp_path / "mails"]}]
    found = set(watched_files())
    own = {os.path.relpath(path, tmp_path) for path in found if path.startswith(str(tmp_path))}
    assert own == {*watched, "shop/commands.py", "shop/commands"}
    assert sys.modules["django"].__file__ in found
    assert os.__file__ not in found


def test_a_template_directory_that_contains_the_project_is_not_searched(tmp_path, monkeypatch, settings):
    """It also has logs and the database, whose locks the node would lose by closing the file."""
    for name in "shop/models.py", "templates/mail.txt", "db.sqlite3", "logs/site.log":
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    app = SimpleNamespace(name="shop", path=str(tmp_path / "shop"))
    monkeypatch.setattr(files, "apps", SimpleNamespace(get_app_configs=lambda: [app]))
    monkeypatch.setattr(files, "settings_file", str)
    monkeypatch.chdir(tmp_path)
    settings.TEMPLATES = [{"DIRS": [tmp_path, "", tmp_path / "shop/.."]}]
    own = {os.path.relpath(path, tmp_path) for path in watched_files() if path.startswith(str(tmp_path))}
    assert {name for name in own if os.path.exists(name)} == {"shop/models.py", "templates/mail.txt"}


def file_time(directory):
    """Return a time after all earlier changes, and before all later ones, by the file system's coarse clock."""
    marker, times = directory / ".clock", []
    while len(times) < 3:
        marker.touch()
        times = sorted({*times, marker.stat().st_ctime})
    return times[1]


def test_a_linked_file_changes_when_its_target_does(module, tmp_path):
    (link := tmp_path / ".env").symlink_to(module)
    project, web_loaded_at = loaded(link), file_time(tmp_path)
    module.write_text("TAX = 19")
    assert project.change(0).changed_at > web_loaded_at


def test_removing_the_former_release_does_not_make_the_new_one_later(tmp_path):
    (former := tmp_path / "1").mkdir()
    (former / "commands.py").touch()
    (current := tmp_path / "current").symlink_to("1")
    project = loaded(former / "commands.py", links={str(current): str(former.resolve())})
    current.unlink()
    current.symlink_to("2")
    web_loaded_at = file_time(tmp_path)
    shutil.rmtree(former)
    change = project.change(0)
    assert (change.path, change.changed_at < web_loaded_at) == (str(current), True)


@pytest.mark.parametrize("step", ["edit and remove", "add"])
def test_the_files_that_a_web_server_creates_do_not_make_a_change_later(tmp_path, step):
    (package := tmp_path / "commands").mkdir()
    for name in "orders.py", "former.py":
        (package / name).touch()
    project = loaded(package, *package.iterdir())
    file_time(tmp_path)
    if step == "add":
        (package / "reports.py").touch()
    else:
        (package / "orders.py").write_text("TAX = 19")
        (package / "former.py").unlink()
    web_loaded_at = file_time(tmp_path)
    (package / "__pycache__").mkdir()
    assert project.change(0).changed_at < web_loaded_at


def test_a_change_keeps_its_time_until_the_content_changes_again(module, tmp_path):
    project = loaded(module)
    module.write_text("TAX = 19")
    change = project.change(0)
    file_time(tmp_path)
    module.touch()
    module.chmod(0o600)
    assert project.change(0) == change
