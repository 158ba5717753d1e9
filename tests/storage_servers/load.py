"""The writes of a host, for `manage.py shell`. Django's sessions serve as a table."""

import secrets
import select
import sys

from django.contrib.sessions.models import Session
from django.db import Error
from django.utils import timezone

from raftlog.exceptions import RaftlogError


def add_row(random_bytes):
    data = secrets.token_urlsafe(random_bytes)
    return Session.objects.create(session_key=secrets.token_hex(8), session_data=data, expire_date=timezone.now())


def write_until_input_ends():
    """Print the key of each row whose commit was confirmed."""
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        try:
            print(add_row(20).pk)
        except (Error, RaftlogError) as error:  # during a failover
            print(error, file=sys.stderr)
