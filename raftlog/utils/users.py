"""Names the person who runs a subcommand, for the record."""

import getpass
import os


def user_name() -> str:
    """Return the name of the user who runs the command, or the UID in a container without user names."""
    try:
        return os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError:
        return f"user {os.getuid()}"
