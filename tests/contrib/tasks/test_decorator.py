"""`@repeatable` refuses what would not be retried, and interrupts an attempt at its time limit."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured

from raftlog.contrib.tasks import repeatable, requirements
from raftlog.contrib.tasks.time_limit import TaskTimedOut, with_time_limit
from raftlog.parts import available_apps


@pytest.mark.parametrize(
    "options",
    [
        {"attempts": 0},
        {"attempts": 2.5},
        {"time_limit": 0},
        {"time_limit": None},
        {"time_limit": 1e99},
        {"on_exhausted": print},
        {"on_exhausted": ""},
        {"give_up_on": ValueError},
        {"give_up_on": None},
        {"give_up_on": ""},
        {"give_up_on": ["shop.Declined"]},
        {"give_up_on": [ValueError()]},
        {"give_up_on": [int]},
        {"give_up_on": [KeyboardInterrupt]},
        {"give_up_on": iter([ValueError])},
    ],
)
def test_an_invalid_option_is_refused(options):
    with pytest.raises(TypeError, match=f"{next(iter(options))} is .*; it must be"):
        repeatable(**options)


def test_the_decorator_must_be_below_task():
    with pytest.raises(TypeError, match="Put it below @task"):
        repeatable(SimpleNamespace(func=print))


def test_the_decorator_needs_the_app_which_only_the_project_installs():
    assert requirements.APP not in available_apps()
    with pytest.raises(ImproperlyConfigured, match=r"Add 'raftlog\.contrib\.tasks' to INSTALLED_APPS"):
        repeatable(lambda: None)


def test_a_coroutine_is_cancelled_at_its_time_limit():
    async def wait(seconds):
        return await asyncio.sleep(seconds, "done")

    assert asyncio.run(with_time_limit(wait, 60)(0)) == "done"
    with pytest.raises(TimeoutError):
        asyncio.run(with_time_limit(wait, 0.01)(60))


@pytest.mark.timeout(0)  # its plugin would use the alarm
def test_a_function_is_interrupted_unless_the_alarm_is_not_available():
    sleep = with_time_limit(time.sleep, 0.01)
    with pytest.raises(TaskTimedOut, match=r"time_limit of 0\.01 s"):
        sleep(5)
    with_time_limit(sleep, 60)(0.05)  # the outer task's limit applies
    with ThreadPoolExecutor() as pool:
        pool.submit(sleep, 0.05).result()
    assert (signal.getsignal(signal.SIGALRM), signal.getitimer(signal.ITIMER_REAL)) == (signal.SIG_DFL, (0, 0))
