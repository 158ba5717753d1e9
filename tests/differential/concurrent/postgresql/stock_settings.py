"""Settings of a client of the stock backend."""

import json
import os

DATABASES = {"default": {**json.loads(os.environ["TEST_POSTGRESQL"]), "ENGINE": "django.db.backends.postgresql"}}
