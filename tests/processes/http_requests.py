"""Sends HTTP requests to a node's port, and measures the node's memory."""

import urllib.error
import urllib.request
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.hosts import TIMEOUT


def get(address, **headers):
    try:
        with urllib.request.urlopen(urllib.request.Request(address, headers=headers), timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


MIB = 1 << 20


def open_http(node):
    return closing(HTTPConnection(*node.settings.bind, timeout=TIMEOUT))


def request(node, *arguments, **options):
    with open_http(node) as client:
        client.request(*arguments, **options)
        response = client.getresponse()
        return response.status, response.read()


def peak_bytes(node):
    return 1024 * int(Path(f"/proc/{node.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
