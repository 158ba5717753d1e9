"""Over 50,000 requests, the memory and the open files of nodes and application processes stop growing."""

import http.client
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftlog.testing.processes import ending_with_caller, free_ports
from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.long("endurance"), pytest.mark.timeout(1800)]

ROUNDS, PER_HOST = 10, 1700
SITE = """
import os, threading
from raftlog.testing.node_settings import *
ROOT_URLCONF, ALLOWED_HOSTS = "site_urls", ["*"]
MIDDLEWARE = ["raftlog.middleware.ServiceUnavailableMiddleware", "django.contrib.sessions.middleware.SessionMiddleware"]
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 30}
"""
URLS = """
import threading
from django.contrib.sessions.models import Session
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

def count():
    Session.objects.filter(pk="none").count()
    connection.close()

def view(request, number):
    if number % 50 == 1:
        (thread := threading.Thread(target=count)).start()
        thread.join()
    elif number % 4 == 0:
        request.session["number"] = number
    elif number % 4 == 1:
        with transaction.atomic():
            Session.objects.filter(pk__in=Session.objects.values("pk")[:1]).delete()
    return HttpResponse(str(Session.objects.filter(pk=str(number)).exists()))

urlpatterns = [path("<int:number>", view)]
"""


def get(port, number):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request("GET", f"/{number}")
        return connection.getresponse().status
    except ConnectionRefusedError:
        return 0
    finally:
        connection.close()


def usage(pid):
    """Return the process's own memory in MB, its open files and its threads."""
    fields = dict(line.split(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields["RssAnon"].split()[0]) / 1000, len(os.listdir(f"/proc/{pid}/fd")), int(fields["Threads"])


def test_memory_and_open_files_stop_growing(tmp_path, request):
    (tmp_path / "site_settings.py").write_text(SITE)
    (tmp_path / "site_urls.py").write_text(URLS)
    with HostCluster(3, tmp_path, settings_module="site_settings", options={"PROPOSAL_TIMEOUT": 60}) as cluster:
        for host in cluster:
            host.environment["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"
        cluster.begin()
        # Hosts a and b have gunicorn, and the node of c serves the site itself, under ASGI.
        ports, pids = [*free_ports(2), cluster["c"].settings.bind[1]], {host.node_id: host.pid for host in cluster}
        for name, port in zip("ab", ports, strict=False):
            command = [sys.executable, "-m", "gunicorn", "--threads=4", f"--bind=127.0.0.1:{port}"]
            command = ending_with_caller(*command, "django.core.wsgi:get_wsgi_application()")
            server = subprocess.Popen(command, env=cluster[name].environment | {"HOME": str(tmp_path)})
            request.addfinalizer(lambda server=server: (server.terminate(), server.wait()))
            wait_until(lambda port=port: get(port, 2) == 200, "gunicorn answers")
            pids[f"gunicorn on {name}"] = int(Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text())
        samples = []
        with ThreadPoolExecutor(9) as pool:
            for _ in range(ROUNDS):
                numbers = [number for number in range(PER_HOST) for _ in ports]
                assert set(pool.map(get, ports * PER_HOST, numbers)) == {200}
                samples.append({name: usage(pid) for name, pid in pids.items()})
                print(samples[-1])
    for name in pids:
        halfway, last = (map(max, *(each[name] for each in part)) for part in (samples[:5], samples[5:]))
        memory, files, threads = (after - before for before, after in zip(halfway, last, strict=True))
        assert (memory < 5, files < 10, threads < 5) == (True, True, True), (name, memory, files, threads)
