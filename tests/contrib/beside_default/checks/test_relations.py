"""E018 asks for no change in an installed package, and following its advice once is enough."""

import pytest

from tests.contrib.beside_default.two_databases import Project

pytestmark = pytest.mark.slow

SETTINGS = 'INSTALLED_APPS += ["django.contrib.admin", "django.contrib.sessions"]\n'
PROGRAM = """
import ast, re
from django.db import router
from raftlog.checks import check_parts

def check_references():
    return [message for message in check_parts() if message.id == "raftlog.E018"]

def advice(*labels):
    router.routers[0].app_labels = labels
    [message] = check_references()
    return message.hint, [ast.literal_eval(each) for each in re.findall("app_labels = ({.*?})", message.hint)]

def passes(labels):
    router.routers[0].app_labels = labels
    return not check_references()

DJANGO = {"admin", "auth", "contenttypes"}
"""
CUSTOM_USER = """
from django.contrib.auth.models import AbstractUser

class Member(AbstractUser, ReplicatedModel):
    pass
"""


def run(directory, models, program, settings=""):
    Project(directory).run(models, PROGRAM + program, SETTINGS + settings)


def test_the_hint_names_all_apps_whichever_side_a_key_points_to(tmp_path):
    program = """
for label in DJANGO:
    hint, [labels] = advice(label, "sessions")
    assert labels == DJANGO | {"sessions"}, hint
    assert "DO_NOTHING" not in hint
    assert passes(labels)
"""
    run(tmp_path, "", program)


def test_the_hint_covers_the_keys_of_the_project_that_cross_once_it_is_followed(tmp_path):
    models = """
class Note(models.Model):
    author = models.ForeignKey("auth.User", models.CASCADE)

class Visit(models.Model):
    user = models.ForeignKey("auth.User", **LOOSE)
"""
    program = """
hint, [required, everything] = advice("contenttypes")
assert required == DJANGO
assert "your own shop.Note.author between" in hint
assert "author = models.ForeignKey('auth.User', on_delete=models.DO_NOTHING" in hint
assert everything == DJANGO | {"shop"}
assert passes(everything)
"""
    run(tmp_path, models, program)


def test_a_field_that_a_model_inherits_from_a_package_is_not_the_projects(tmp_path):
    program = """
hint, [labels] = advice()
assert labels == DJANGO
assert "DO_NOTHING" not in hint
assert passes(labels)
"""
    run(tmp_path, CUSTOM_USER, program, 'AUTH_USER_MODEL = "shop.Member"')


@pytest.mark.parametrize(("own_models", "is_advised"), [(1, True), (9, False)])
def test_the_hint_advises_the_whole_database_if_most_tables_would_be_replicated(tmp_path, own_models, is_advised):
    models = "".join(f"class Own{number}(models.Model): pass\n" for number in range(own_models))
    program = f"""
hint, _ = advice("auth")
assert ("replicate the whole database" in hint) is {is_advised}, hint
"""
    run(tmp_path, models, program)
