import time

from django.db import connection

from raftlog import command
from raftlog.conf import load_settings


@command(cron="* * * * *", takes_context=True)
def tick(context) -> None:
    minute = int(context.due_at.timestamp())
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO tick (minute) VALUES (%s)", [minute])
    (load_settings().data_dir / f"started {minute}").touch()
    time.sleep(1)  # so that a test can kill the leader meanwhile
