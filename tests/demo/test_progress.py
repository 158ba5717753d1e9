"""The demo is not silent during a slow step."""

import io

from demo_site.demo.story import Story
from tests.waiting import wait_until


def test_a_slow_step_keeps_saying_that_it_is_running(monkeypatch):
    monkeypatch.setattr("demo_site.demo.story.REMINDER_INTERVAL", 0.01)
    stream = io.StringIO()
    with Story(stream, ["a"]) as story, story.step("starting", "slowly"):
        assert "starting, slowly" in stream.getvalue()
        wait_until(lambda: stream.getvalue().count("still starting") >= 2)
