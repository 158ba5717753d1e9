#!/usr/bin/env python
"""Django's command line, with the settings of demo_site."""

import os
import sys

if __name__ == "__main__":
    if sys.version_info < (3, 15):  # noqa: UP036 - an older Python would fail with a SyntaxError
        sys.exit(f"raftlog needs Python 3.15 or newer, but {sys.executable} is Python {sys.version.split()[0]}.")
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "demo_site.settings")
    from django.core.management import execute_from_command_line

    execute_from_command_line(sys.argv)
