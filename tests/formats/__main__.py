"""Write the fixtures in tests/formats for the present version of raftlog. This needs PostgreSQL."""

import argparse
import json
import os
import sys

import django

from tests.formats import CURRENT, CURRENT_MESSAGES
from tests.formats.overwriting import refuse_to_overwrite

parser = argparse.ArgumentParser(prog="python -m tests.formats", description=__doc__)
parser.add_argument("--replace", action="store_true", help="overwrite the fixtures of a version that is not released")
refuse_to_overwrite(CURRENT, replace=parser.parse_args().replace)

os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
django.setup()

from tests.formats import host, requests, samples  # noqa: E402

CURRENT.mkdir(exist_ok=True)
(CURRENT / "formats.json").write_text(json.dumps(samples.fixtures(), indent=1) + "\n")
CURRENT_MESSAGES.mkdir(exist_ok=True)
(CURRENT_MESSAGES / "types.json").write_text(json.dumps(samples.message_fixtures(), indent=1) + "\n")
(CURRENT_MESSAGES / "requests.json").write_text(json.dumps(requests.fixtures(), indent=1) + "\n")
for vendor in host.VENDORS:
    host.store(vendor, CURRENT / f"{vendor}.zip")
sys.stdout.write(f"Wrote {CURRENT} and {CURRENT_MESSAGES}\n")
