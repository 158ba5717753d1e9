"""A strict Content-Security-Policy: the demo's settings with it, and what a page does against it, told to the test."""

from demo_site.settings import *  # noqa: F403

POLICY = "default-src 'self'"  # no inline script or style, nothing from elsewhere; sockets to the page's own origin

# Runs before any script or style of the page.
LISTEN = """
document.addEventListener("securitypolicyviolation", (e) => policyViolated(
    `${location.pathname}: ${e.effectiveDirective} ${e.blockedURI} ${e.sourceFile}:${e.lineNumber} ${e.sample}`));
"""


def strict(get_response):
    """Middleware: the policy on every answer."""

    def answer(request):
        response = get_response(request)
        response["Content-Security-Policy"] = POLICY
        return response

    return answer


def search_time(get_response):
    """Middleware: a header shortens the search of the Log page."""
    from raftlog.admin import log

    usual = log.SEARCH_TIME

    def answer(request):
        if request.path.endswith("/log/"):
            log.SEARCH_TIME = float(request.headers.get("X-Search-Time", usual))
        return get_response(request)

    return answer


def violations_of(page):
    """A list that grows with each violation on this tab's pages; from before the first page on."""
    found = []
    page.expose_function("policyViolated", lambda violation: found.append(violation))
    page.add_init_script(LISTEN)
    return found


MIDDLEWARE = ["tests.browser.policy.strict", "tests.browser.policy.search_time", *MIDDLEWARE]  # noqa: F405
ALLOWED_HOSTS = ["127.0.0.1"]  # the demo allows all, so that a page of any site could open the live socket
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # the others take long on purpose
