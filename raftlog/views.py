"""The healthz, readyz and metrics views, which report the state of this host's node to probes and Prometheus.

Any process on the host can serve them. `healthz` tells an orchestrator whether the node works or the host should be
restarted. `readyz` tells a load balancer whether to send requests here, which requires a leader and a database that is
not far behind.

Metrics and problem descriptions are only shown to this host, to clients with METRICS_TOKEN, and to staff who may view
the cluster. Everyone else gets only a problem's name (cluster/conditions.py), because the description may contain paths
and addresses.
"""

from __future__ import annotations

import hmac
from typing import Any, Final

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from raftlog.cluster.ask import ask, fetch_status
from raftlog.cluster.diagnosis import name_of
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.node.metrics import CONTENT_TYPE
from raftlog.runtime.staleness import local_reads

TIMEOUT: Final = 1.0  # seconds for the node's answer
NO_ANSWER: Final = "the node does not answer"
METRICS_TIMEOUT: Final = 5.0  # seconds; longer because the node queries its peers first
MAX_BACKLOG: Final = 1_000  # committed entries that a ready node may still have to apply
LOOPBACK: Final = ("127.0.0.1", "::1")  # not a Unix socket (""), because a proxy may send any client through it
FORWARDED: Final = ("Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP")


@never_cache
@require_safe
def healthz(request: HttpRequest) -> JsonResponse:
    """Return 200 if the node responds and reports no problem, or 503 with the problems."""
    status, problem = _status()
    problems = [problem] if status is None else status["problems"]
    return _answer(not problems, {"problems": _visible_to(request, problems)})


@never_cache
@require_safe
def readyz(request: HttpRequest) -> JsonResponse:
    """Return 200 if this host is ready for requests, or 503 with the reason."""
    status, problem = _status()
    if status is None:
        return _answer(False, {"why": "; ".join(_visible_to(request, [problem]))})
    backlog = status["commit_index"] - status["last_applied"]
    why = ""
    if not status["leader_id"]:
        why = "no leader is known"
    elif backlog > MAX_BACKLOG:
        why = f"{backlog} committed entries are not applied here; the limit is {MAX_BACKLOG}"
    elif status["problems"]:
        why = "; ".join(_visible_to(request, status["problems"]))
    return _answer(not why, {"why": why, "backlog": backlog, "leader_id": status["leader_id"]})


@never_cache
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return the node's metrics in the Prometheus text format."""
    settings = load_settings()
    if not _may_see_details(request, settings):
        return HttpResponse(
            "To read the metrics from another host, send RAFTLOG['METRICS_TOKEN'] as a bearer token.\n",
            status=403,
            content_type="text/plain",
        )
    try:
        text = ask(settings, "metrics", timeout=METRICS_TIMEOUT)
    except (RaftlogError, OSError) as error:
        return HttpResponse(f"{NO_ANSWER}: {error}\n", status=503, content_type="text/plain")
    return HttpResponse(text, content_type=CONTENT_TYPE)


def _visible_to(request: HttpRequest, problems: list[str]) -> list[str]:
    """Return the problems' descriptions, or only their names if the client may not see details."""
    if _may_see_details(request, load_settings()):
        return problems
    harmless = (NO_ANSWER, "no leader")
    return list(
        dict.fromkeys(next((each for each in harmless if text.startswith(each)), name_of(text)) for text in problems)
    )


def _may_see_details(request: HttpRequest, settings: Settings) -> bool:
    if settings.metrics_token:
        given = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if hmac.compare_digest(given.encode(), settings.metrics_token.encode()):
            return True
    elif request.META.get("REMOTE_ADDR") in LOOPBACK and not any(name in request.headers for name in FORWARDED):
        return True
    user = getattr(request, "user", None)
    with local_reads():  # a probe must not wait for the leader
        return user is not None and user.is_active and user.is_staff and user.has_perm("raftlog.view_cluster")


def _status() -> tuple[dict[str, Any] | None, str]:
    """Return (status, ""), or (None, reason) if the node does not respond."""
    try:
        return fetch_status(load_settings(), timeout=TIMEOUT), ""
    except (RaftlogError, OSError) as error:
        return None, f"{NO_ANSWER}: {error}"


def _answer(ok: bool, details: dict[str, Any]) -> JsonResponse:
    return JsonResponse({"ok": ok, **details}, status=200 if ok else 503)
