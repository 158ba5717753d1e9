"""The pages that read the log work without a node process, as `raft log` does."""

import pytest

from tests.hosts import HostCluster

pytestmark = pytest.mark.long("scenarios")

WRITE = """
import contextlib
from django.contrib.auth.models import User
from django.test import Client
from demo_site.bank.commands import NotEnoughMoney, open_account, transfer

open_account.propose(name="Ada")
open_account.propose(name="Bob")
with contextlib.suppress(NotEnoughMoney):
    transfer.propose(source="Ada", target="Bob", amount=1)
client = Client()
client.force_login(User.objects.create_superuser("admin"))
print(client.cookies["sessionid"].value)
"""
VISIT = """
import re
from django.test import Client

client = Client()
client.cookies["sessionid"] = {!r}
log = client.get("/admin/raftlog/cluster/log/?command=bank.transfer").content.decode()
entry = re.search(r'href="([^"]+/log/[0-9]+/)', log)[1]
commands = client.get("/admin/raftlog/cluster/commands/").content.decode()
for page in (log, client.get(entry).content.decode()):
    assert "rl-outcome-expected" in page and "errornote" not in page, page
assert "rl-count-expected" in commands and "Usual duration" not in commands, commands
"""


def test_the_log_an_entry_and_the_commands_are_shown_without_a_node(tmp_path):
    with HostCluster(1, tmp_path, settings_module="demo_site.settings") as cluster:
        cluster.begin()
        host = cluster.leader
        session = host.shell(WRITE)
        host.kill()
        host.shell(VISIT.format(session))
