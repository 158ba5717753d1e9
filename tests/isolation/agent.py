"""An application process. Each line of its input is a function's name and arguments, in JSON, as is its answer."""

import hashlib
import io
import json
import sys

import django
from django.core.management import call_command
from django.db import connection

import raftlog

heard, told = [], []  # notifications and notices


def short(value):
    text = str(bytes(value) if isinstance(value, memoryview) else value)
    return text if len(text) < 300 else f"{text[:40]}… {len(text)} {hashlib.md5(text.encode()).hexdigest()[:8]}"


def failure(error):
    cause = error
    while cause is not None and not getattr(cause, "sqlstate", None):
        cause = cause.__cause__
    return {"state": cause.sqlstate if cause else None, "class": type(error).__name__, "text": str(error)[:300]}


def send(texts):
    results, error = [], None
    try:
        for text in texts:
            with connection.cursor() as cursor:
                cursor.execute(text)
                while True:
                    rows = (
                        [[short(value) for value in row] for row in cursor.fetchall()] if cursor.description else None
                    )
                    if rows is not None or cursor.rowcount >= 0:
                        results.append({"count": cursor.rowcount, "rows": rows})
                    if not cursor.nextset():
                        break
    except Exception as raised:  # noqa: BLE001  (it is compared)
        error = failure(raised)
    notices, told[:] = list(told), []
    return {"results": results, "error": error, "notices": notices}


def open_as(name):
    connection.close()
    heard.clear()
    connection.ensure_connection()
    raw = connection.connection
    raw.add_notify_handler(lambda each: heard.append([each.channel, short(each.payload)]))
    raw.add_notice_handler(
        lambda each: each.severity_nonlocalized in ("NOTICE", "WARNING") and told.append(short(each.message_primary))
    )
    send([f"SET application_name = '{name}'"])


def notifications():
    send(["SELECT"])
    return heard


def catch_up():
    with raftlog.linearizable(timeout=5):
        pass


def digest():
    out = io.StringIO()
    try:
        call_command("raft", "check-replicas", stdout=out, stderr=out)
    except BaseException as error:  # noqa: BLE001  (including SystemExit)
        if getattr(error, "code", 1):
            return f"{error!r} {out.getvalue()[-1500:]}"
    return ""


def close():
    connection.close()


if __name__ == "__main__":
    django.setup()
    answers, sys.stdout = sys.stdout, sys.stderr
    for line in sys.stdin:
        function, *arguments = json.loads(line)
        try:
            answer = {"value": globals()[function](*arguments)}
        except Exception as error:  # noqa: BLE001  (the runner reports it)
            answer = {"raised": repr(error)}
        print(json.dumps(answer), file=answers, flush=True)
