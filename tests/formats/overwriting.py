"""Keeps `python -m tests.formats` from overwriting the fixtures of a released version."""

import subprocess
import sys

NEW_VERSION = "raise raftlog.__version__, so that the new fixtures get a directory of their own"


def refuse_to_overwrite(directory, *, replace):
    """Exit if a version's directory must stay as it is. A clone may lack the tags, so `replace` is required too."""
    if not directory.exists():
        return
    version = directory.name
    if subprocess.check_output(["git", "tag", "--list", f"v{version}"], cwd=directory):
        sys.exit(f"Version {version} has been released, as the tag v{version} shows. First {NEW_VERSION}.")
    if not replace:
        sys.exit(f"{directory} exists. If {version} has not been released, pass --replace. Otherwise {NEW_VERSION}.")
