"""Renew tests/formats/stored/unreleased with what this code writes. The directories of releases are left alone."""

import json
import os
import sys

import django

from tests.formats import UNRELEASED

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
django.setup()

from tests.formats import host, samples  # noqa: E402

UNRELEASED.mkdir(parents=True, exist_ok=True)
(UNRELEASED / "formats.json").write_text(json.dumps(samples.fixtures(), indent=1) + "\n")
for vendor in host.VENDORS:
    host.store(vendor, UNRELEASED / f"{vendor}.zip")
sys.stdout.write(f"Renewed {UNRELEASED}\n")
