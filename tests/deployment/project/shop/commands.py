from django.contrib.sessions.backends.db import SessionStore

from raftlog import command


@command
def open_session(orders: int) -> str:
    session = SessionStore()
    session["orders"] = orders
    session.create()
    return session.session_key
