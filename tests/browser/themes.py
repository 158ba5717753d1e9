"""The apps of the admin themes that the pages are tested with."""

import os

# To look at others, install them and list them in this variable after Django's own.
THEMES = os.environ.get("RAFTLOG_TEST_THEMES", "django.contrib.admin,unfold,grappelli,admin_interface").split(",")
