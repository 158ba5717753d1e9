"""A pytest plugin that decides which warnings are errors. pyproject.toml lists those that are ignored.

Under CI=true, all are. Otherwise a new release of a dependency must not fail the tests with a mere warning, even with a
deprecation of something that raftlog calls. Only raftlog's own warnings and leaks are errors then.
"""

import gc
import os
import sys

import pytest

OWN_FAULTS = [
    "error::raftlog.exceptions.RaftlogWarning",
    # Python attributes a leak to the code that drops the last reference.
    r"error::ResourceWarning:(raftlog|tests)\.",
    r"error:coroutine .* was never awaited:RuntimeWarning:(raftlog|tests)\.",
    # These report an exception in a thread, or in a finalizer such as that of a leaked resource.
    "error::pytest.PytestUnhandledThreadExceptionWarning",
    "error::pytest.PytestUnraisableExceptionWarning",
]


@pytest.hookimpl(trylast=True)  # after pytest has installed its own sys.unraisablehook
def pytest_configure(config):
    is_strict = os.environ.get("CI") == "true"
    config.getini("filterwarnings")[:0] = ["error"] if is_strict else OWN_FAULTS  # later filters take precedence
    if not is_strict:
        CollectedLeaks().install()


class CollectedLeaks:
    """Drops the leaks that the garbage collector finds. It interrupts arbitrary code, so their owner is unknown."""

    def install(self):
        self._is_collecting = False
        self._pytests_hook = sys.unraisablehook
        sys.unraisablehook = self._report
        gc.callbacks.append(self._note_phase)

    def _note_phase(self, phase, info):
        self._is_collecting = phase == "start"

    def _report(self, unraisable):
        if not (self._is_collecting and isinstance(unraisable.exc_value, Warning)):
            self._pytests_hook(unraisable)
