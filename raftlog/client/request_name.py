"""Names a request by its URL pattern, because a path may be a secret, such as a password reset link (rule: secrets).

Django's resolve() is not used. A request is named while it takes a lock, or by another thread, and resolve()
would run the project's path converters there, which may query the database. The functions are thread-safe.
"""

from collections.abc import Iterable
from typing import Any, Final
from urllib.parse import quote

from django.conf import settings
from django.http import HttpRequest
from django.urls import URLResolver, get_resolver
from django.urls.resolvers import LocalePrefixPattern, RegexPattern, RoutePattern
from django.utils.translation import get_language_from_path

from raftlog.django_internals.http import loaded_patterns

NO_PATTERN: Final = "(no URL pattern)"
MAX_METHOD: Final = 10  # characters
MAX_ROUTE: Final = 100  # characters


def name_of(request: HttpRequest) -> str:
    """Return the request's method and URL pattern, for example "GET /accounts/reset/<uidb64>/<token>/"."""
    return request_name(request.method or "", request.path_info, getattr(request, "urlconf", None))


def request_name(method: str, path_info: str, urlconf: Any = None) -> str:
    """Return the method and the URL pattern for a path without the script prefix. `urlconf` replaces ROOT_URLCONF."""
    route = _find_route(_loaded_patterns(urlconf), path_info.removeprefix("/"))
    method = quote(method[:MAX_METHOD], errors="replace")  # keeps control characters out of the logs
    return f"{method} {NO_PATTERN}" if route is None else f"{method} /{route[:MAX_ROUTE]}"


def _loaded_patterns(urlconf: Any) -> Iterable[Any]:
    """Return the URL patterns, or none if Django has not loaded them yet.

    The caller may be a query that runs while they are being loaded.
    """
    urlconf = urlconf or getattr(settings, "ROOT_URLCONF", None)
    return loaded_patterns(get_resolver(urlconf)) if urlconf else ()


def _find_route(patterns: Iterable[Any], path: str) -> str | None:
    for each in patterns:
        found = _match(each.pattern, path)
        if found is None:
            continue
        route, rest = found
        if not isinstance(each, URLResolver):
            return route
        # A subclass may build its patterns from the database, as django CMS does.
        included = each.url_patterns if type(each) is URLResolver else ()
        if (inner := _find_route(included, rest)) is not None:
            return route + inner
    return None


def _match(pattern: Any, path: str) -> tuple[str, str] | None:
    """Return the pattern as text and the rest of the path, or None if the pattern does not match."""
    if type(pattern) is LocalePrefixPattern:  # its own match() depends on the thread's active language
        if get_language_from_path(f"/{path}"):
            return "<language>/", path.partition("/")[2]
        return "", path
    if isinstance(pattern, RoutePattern | RegexPattern) and (found := pattern.regex.search(path)):
        return str(pattern).removeprefix("^").removesuffix("$"), path[found.end() :]
    return None
