"""The "Consistency" page: the nodes' running hashes, and an on-demand comparison of all rows."""

from __future__ import annotations

import threading
from typing import Any, Final

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect
from django.utils.translation import gettext as _

from raftlog.admin.pages import may, node_not_responding, refuse_unless, render
from raftlog.admin.row_access import RowAccess
from raftlog.admin.visible_rows import visible_differences
from raftlog.conf import load_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status
from raftlog.operations.divergence.cluster_digest import (
    MemberDigest,
    compare_rows,
    difference_lines,
    find_members,
    sentence,
)
from raftlog.operations.status.without_node import runs_without_node
from raftlog.utils import clock

TIMEOUT: Final = 60.0  # seconds for each answer


class Comparison:
    """The latest comparison that this process started. Only one runs at a time. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held by begin(), so that only one thread starts
        # Pages read the fields below without the lock. Only begin() changes the first two.
        self._thread: threading.Thread | None = None  # None: no comparison has begun
        self.began_at = 0.0  # seconds since the epoch; 0: never
        # begin() clears these three, and the comparison's thread fills them.
        self.rows: dict[str, str] = {}  # node -> its progress, or why it failed
        self.found: dict[str, Any] | None = None  # the report; None: there is none yet
        self.error = ""  # why the comparison failed; "": the comparison did not

    @property
    def is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def begin(self) -> bool:
        """Start a comparison. Returns False if one is already running."""
        with self._lock:
            if self.is_running:
                return False
            self.rows, self.found, self.error = {}, None, ""
            self.began_at = clock.wall_microseconds() / 1_000_000
            self._thread = threading.Thread(target=self._main, name="raftlog-admin-digest", daemon=True)
            self._thread.start()
            return True

    def _main(self) -> None:
        try:
            settings = load_settings()
            self.found = compare_rows(settings, find_members(settings), [], TIMEOUT, self._note)
        except Exception as error:  # noqa: BLE001  (the page displays any error)
            self.error = f"{type(error).__name__}: {error}"

    def _note(self, members: list[MemberDigest]) -> None:
        self.rows = {m.node_id: m.error or f"{m.status.rows:,} rows" for m in members}


_comparison = Comparison()


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    is_only_member = runs_without_node(load_settings())
    if request.method == "POST":
        refuse_unless(request, "run_digest")
        if not is_only_member and not _comparison.begin():
            messages.warning(request, _("A comparison is already running. Wait for its result."))
        return HttpResponseRedirect(request.path)
    if is_only_member:
        return render(request, "consistency", context | {"is_only_member": True})
    context |= {"may_run": may(request, "run_digest"), "hashes": hashes(), "comparison": _comparison}
    if (found := _comparison.found) is not None:
        access = RowAccess(request)
        differences = [
            each | {"rows": visible_differences(access, each["table"], each["rows"]) if context["may_run"] else []}
            for each in found["differences"]
        ]
        lines = [line for each in differences for line in difference_lines(each, found["reference"])]
        context |= {"found": found, "sentence": sentence(found), "lines": lines}
    response = render(request, "consistency", context)
    if _comparison.is_running:
        response["Refresh"] = "1; url=?refresh"  # with this parameter, it does not extend the session
    return response


def hashes() -> dict[str, Any]:
    """The last entry at which each peer had the same running hash as this host's node."""
    try:
        status = fetch_status(load_settings())
    except (RaftlogError, OSError) as error:
        return {"problem": node_not_responding(error)}
    fingerprint = status.fingerprint
    if not fingerprint:
        return {"problem": _("This node keeps no running hash. Set ENGINE to one of the backends in raftlog.backends.")}
    return {
        "node_id": status.node_id,
        "applied": status.last_applied,
        "divergence": status.divergence,
        "in_sync": sorted(fingerprint.in_sync.items()),
    }
