"""One view proposes an entry of any kind, and returns "ok" or the error."""

from django.db import connection
from django.http import HttpResponse
from django.urls import path

from raftlog.client import propose
from raftlog.client.session import ClientSession
from tests.processes.gate.commands import add_row


def run(sql, *parameters):
    with connection.cursor() as cursor:
        cursor.execute(sql, parameters or None)


ENTRIES = {
    "transaction": lambda name: run("INSERT INTO gated (name) VALUES (%s)", name),
    "command": lambda name: add_row.propose(name=name),
    "schema": lambda name: run(f"CREATE TABLE {name} AS SELECT gate() AS passed"),
    "session": lambda name: ClientSession(propose.current_session().proposer).open(30),
    "ungated": lambda name: run("UPDATE ungated SET name = %s", name),
}


def write(request, kind, name):
    try:
        ENTRIES[kind](name)
    except Exception as error:  # noqa: BLE001
        return HttpResponse(f"{type(error).__name__}: {error}")
    return HttpResponse("ok")


urlpatterns = [path("<kind>/<name>/", write)]
