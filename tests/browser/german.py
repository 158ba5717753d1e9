"""The demo's settings for a German site that groups its digits."""

from tests.browser.policy import *  # noqa: F403

LANGUAGE_CODE = "de"
USE_I18N = True
USE_THOUSAND_SEPARATOR = True
