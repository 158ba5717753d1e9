"""The demo's settings with another admin theme on each node, so that one cluster serves all of them."""

from string import ascii_lowercase

from demo_site.settings import *  # noqa: F403
from tests.browser.themes import THEMES

THEME = dict(zip(ascii_lowercase, THEMES, strict=False)).get(NODE_ID, THEMES[0])  # noqa: F405

# Every node needs the table of admin_interface. Its templates take effect only if it comes before Django's admin.
OTHER_APPS = [*INSTALLED_APPS, "django.contrib.humanize", "admin_interface", "colorfield"]  # noqa: F405
INSTALLED_APPS = [THEME, *(app for app in OTHER_APPS if app != THEME)]
ROOT_URLCONF = "tests.browser.theme_urls"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # the others take long on purpose
