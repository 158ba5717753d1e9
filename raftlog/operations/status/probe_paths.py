"""The paths of node/probes.py and of the dashboard, which `raft deploy` needs without loading a node."""

from typing import Final

from django.conf import settings

HEALTHZ: Final = "/raft/healthz"
LIVEZ: Final = "/raft/livez"
READYZ: Final = "/raft/readyz"
METRICS: Final = "/raft/metrics"
PATHS: Final = (HEALTHZ, LIVEZ, READYZ, METRICS)
DASHBOARD: Final = "/raft/page/"  # admin/links.py
PING: Final = "/raft/ping"  # on the web server, where ServiceUnavailableMiddleware answers it


def site_headers(domain: str | None = None) -> dict[str, str]:
    """Return the headers with which a probe's request reaches the site, instead of being refused or redirected."""
    names = (name.removeprefix(".") for name in settings.ALLOWED_HOSTS if name != "*")
    variable, value = settings.SECURE_PROXY_SSL_HEADER or ("HTTP_X_FORWARDED_PROTO", "https")
    return {"Host": domain or next(names, "localhost"), variable.removeprefix("HTTP_").replace("_", "-").title(): value}
