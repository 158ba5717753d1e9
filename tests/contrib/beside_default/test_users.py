"""Django's own views can change a replicated user's password inside a transaction on `default`."""

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.slow

SETTINGS = """
default = {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASES["default"]["NAME"] + "-default"}
DATABASES = {"default": default, "replicated": DATABASES["default"]}
DATABASE_ROUTERS = ["routers.Router"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
RAFTLOG["DATABASE"] = "replicated"
"""
ROUTER = """
from raftlog.routers import ReplicatedRouter

class Router(ReplicatedRouter):
    app_labels = {"auth", "contenttypes"}
"""
PROGRAM = """
import django, pytest
django.setup()
from django.contrib.auth import forms
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from raftlog.exceptions import InsideTransaction

def save(form):
    assert form.is_valid(), form.errors
    with transaction.atomic():
        form.save()

call_command("migrate", verbosity=0)
user = User.objects.create_user("ann", password="a")
save(forms.PasswordChangeForm(user, {"old_password": "a", "new_password1": "b", "new_password2": "b"}))
assert User.objects.get().check_password("b")
save(forms.AdminPasswordChangeForm(user, {"password1": "c", "password2": "c"}))
assert User.objects.get().check_password("c")
with pytest.raises(InsideTransaction):
    save(forms.UserCreationForm({"username": "bob", "password1": "d", "password2": "d"}))
"""


def test_a_password_can_be_changed_but_a_new_user_is_refused(tmp_path):
    (tmp_path / "routers.py").write_text(ROUTER)
    done = run_alone(tmp_path, PROGRAM, apps=[], settings=SETTINGS)
    assert done.returncode == 0, done.stderr
