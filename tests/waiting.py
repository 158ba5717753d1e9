"""wait_until(): how a test waits for another thread or process, without a sleep that decides its result."""

from collections.abc import Callable
from typing import Any

from raftlog.utils import clock


def wait_until(condition: Callable[[], Any], what: str = "", timeout: float = 120.0) -> Any:
    """Call `condition` until its value is true, and return that. `what` says in a failure what did not happen."""
    began = clock.monotonic()
    while not (found := condition()):
        waited = clock.monotonic() - began
        assert waited < timeout, f"not within {timeout:g} s: {what or 'the condition in the call of wait_until()'}"
        clock.sleep(min(0.1, 0.005 + waited / 20))
    return found
