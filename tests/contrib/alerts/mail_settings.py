"""Settings of the nodes of test_mail.py: the benchmark's site, with a mail server on this machine."""

import os

from benchmarks.site.settings import *  # noqa: F403

ADMINS = ["operator@example.com"]
EMAIL_HOST, EMAIL_PORT = "127.0.0.1", int(os.environ["TEST_MAIL_PORT"])
