#!/usr/bin/env bash
# cronsim 2.9: an hourly job misses a time that exists, where daylight saving time begins with half an hour.
#
# On Lord Howe Island, the clock goes from 02:00 to 02:30 in October. It shows 02:45 on that day, so "45 * * * *" is due
# then. cronsim goes from 01:45 to 03:45. With "35,45 * * * *", which has more than one minute, it finds 02:45.
#
# Seen, from 01:40 on 4 October 2026: "01:45 03:45 04:45" and "01:45 02:35 02:45" (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check cronsim==2.9

answers=$(tools/bin/python - <<'PYTHON'
from datetime import datetime
from itertools import islice
from zoneinfo import ZoneInfo

from cronsim import CronSim

start = datetime(2026, 10, 4, 1, 40, tzinfo=ZoneInfo("Australia/Lord_Howe"))
for expression in ("45 * * * *", "35,45 * * * *"):
    print(*(moment.strftime("%H:%M") for moment in islice(CronSim(expression, start), 3)))
PYTHON
)
echo "$answers"
[ "$answers" = $'01:45 03:45 04:45\n01:45 02:35 02:45' ]
