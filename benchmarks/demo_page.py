"""The cost of the demo's page in Chromium, with seven nodes and writers at work: frames a second, and CPU time."""

from __future__ import annotations

import os
import shutil
import statistics
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest.mock import patch

from benchmarks.cases import Gathered, Row, Run, case, not_measured
from raftlog.runtime import clock

# The milliseconds between two frames, 300 times.
FRAMES = """() => new Promise((done) => {
    const times = [];
    const frame = (now) => times.push(now) > 300 ? done(times.slice(1).map((time, i) => time - times[i]))
        : requestAnimationFrame(frame);
    requestAnimationFrame(frame);
})"""


@case("demo", "frames and CPU time of the demo's page", seconds=80, quick_seconds=30, by_default=False)
def demo_page(run: Run) -> Iterator[Row]:
    """Needs the extra `test`, which brings Playwright."""
    from playwright.sync_api import sync_playwright

    from tests.browser.room_page import Demo, RoomPage

    if not (chromium := shutil.which("chromium")):
        yield not_measured("demo", "frames", "raftlog", "per second", "apt install chromium")
        return
    gathered = Gathered("demo")
    with patch.dict(os.environ, DJANGO_SETTINGS_MODULE="demo_site.settings"):
        demo = Demo(run.directory, nodes=7)
    with closing(demo), sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"])
        page = RoomPage(browser, demo.address()).open().page
        for pace in ("live", "in slow motion") * run.repeats:
            page.click(f"text={pace}")
            frames = 1000 / statistics.mean(page.evaluate(FRAMES))
            gathered.add("frames", "raftlog", {"pace": pace}, "per second", frames)
            gathered.add("main thread", "raftlog", {"pace": pace}, "% of a core", 100 * share_of(page, run.seconds))
        demo.end()
    yield from gathered.rows()


def share_of(page: Any, seconds: float) -> float:
    """The part of a core that the page's main thread takes, as Chromium counts it."""
    session = page.context.new_cdp_session(page)
    session.send("Performance.enable", {"timeDomain": "threadTicks"})

    def taken() -> float:
        metrics = session.send("Performance.getMetrics")["metrics"]
        return next(each["value"] for each in metrics if each["name"] == "TaskDuration")

    before, began = taken(), clock.monotonic()
    page.wait_for_timeout(1000 * seconds)
    return (taken() - before) / (clock.monotonic() - began)
