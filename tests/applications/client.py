"""A client behind a round-robin load balancer, and the record of what all clients were told."""

import http.client
import itertools
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from http.cookies import SimpleCookie
from typing import Any
from urllib.parse import urlencode

PASSWORD = "a password for tests"
TIMEOUT = 120  # seconds


class RequestFailed(Exception):
    """The site responded with a server error, or not at all."""


class WrongResponse(Exception):
    """The site gave a response that one database would not have led to."""


@dataclass
class Record:
    """Shared by the clients' threads, which only append."""

    requests: list[str] = field(default_factory=list)
    acknowledged: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)

    def count_as_failed(self, unsaved_sessions: Sequence[str]) -> None:
        """Django responds with 400 instead of 500 if any database fails while it saves a request's session."""
        for request in unsaved_sessions:
            if response := next((each for each in self.wrong if each.startswith(f"{request}: 400 ")), None):
                self.wrong.remove(response)
                self.failed.append(response)


class Client:
    def __init__(self, number: int, ports: Sequence[int], record: Record) -> None:
        self.number = number
        self.user = f"user{number}"
        self.record = record
        self.cookies = SimpleCookie()
        self._ports = itertools.islice(itertools.cycle(ports), number, None)

    def request(self, method: str, path: str, status: int, body: str | None, headers: Mapping[str, str]) -> str:
        """Send a request to the next host, and return the body of a response that has the expected status."""
        headers = {"Cookie": "; ".join(f"{name}={each.value}" for name, each in self.cookies.items()), **headers}
        if "csrftoken" in self.cookies:
            headers["X-CSRFToken"] = self.cookies["csrftoken"].value
        what = f"{method} {path}"
        self.record.requests.append(what)
        connection = http.client.HTTPConnection("127.0.0.1", next(self._ports), timeout=TIMEOUT)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise RequestFailed(f"{what}: {error!r}") from error
        finally:
            connection.close()
        if response.status >= 500:
            raise RequestFailed(f"{what}: {response.status}")
        self.expect(response.status == status, f"{what}: {response.status} instead of {status}")
        self.expect("/login/" not in response.headers.get("Location", ""), f"{what}: the client is not logged in")
        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies.load(cookie)
        return text

    def get(self, path: str, **headers: str) -> str:
        return self.request("GET", path, 200, None, headers)

    def get_json(self, path: str, **headers: str) -> Any:
        return json.loads(self.get(path, Accept="application/json", **headers))

    def send_json(self, path: str, data: Any, method: str = "POST", **headers: str) -> Any:
        status = 201 if method == "POST" else 200
        headers |= {"Content-Type": "application/json", "Accept": "application/json"}
        return json.loads(self.request(method, path, status, json.dumps(data), headers))

    def submit(self, path: str, fields: Mapping[str, Any]) -> None:
        """Submit a form, which redirects if it is valid."""
        self.request("POST", path, 302, urlencode(fields), {"Content-Type": "application/x-www-form-urlencoded"})

    def log_in(self, path: str, then: str) -> None:
        """Start a new session, and open a page on the next host that redirects anonymous visitors."""
        self.cookies.clear()
        self.get(path)
        self.submit(path, {"username": self.user, "password": PASSWORD})
        self.get(then)

    def acknowledged(self, name: str) -> None:
        self.record.acknowledged.append(name)

    def acknowledged_so_far(self, prefix: str) -> set[str]:
        """The names with this prefix whose creation has been acknowledged to any client."""
        return {name for name in self.record.acknowledged.copy() if name.startswith(prefix)}

    def expect(self, condition: object, otherwise: str) -> None:
        if not condition:
            raise WrongResponse(otherwise)

    def expect_newest_first(self, listed: Sequence[str], name: str, earlier: set[str]) -> None:
        """Check a list that was read after `name` was created, which in turn began after `earlier` had been created."""
        self.expect({name, *earlier} <= set(listed), "a list lacks something that was acknowledged")
        self.expect(earlier.isdisjoint(listed[: listed.index(name)]), "a newest-first list is out of order")
