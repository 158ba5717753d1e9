"""Requests with JSON bodies over a persistent connection."""

import http.client
import json
from typing import Any


class Refused(Exception):
    """The server has answered with an error."""


class JsonConnection(http.client.HTTPConnection):
    """A connection for one thread."""

    def call(self, path: str, body: Any = None) -> Any:
        """Send the body in a POST, or a GET if there is none, and return the decoded response.

        Raises Refused, OSError or HTTPException.
        """
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        self.request(method, path, text, {"Content-Type": "application/json"})
        response = self.getresponse()
        answer = response.read()
        if response.status != 200:
            raise Refused(f"{response.status} {answer[:200].decode(errors='replace')}")
        return json.loads(answer)


def call_once(address: str, path: str, body: Any = None) -> Any:
    connection = JsonConnection(address, timeout=5)
    try:
        return connection.call(path, body)
    finally:
        connection.close()
