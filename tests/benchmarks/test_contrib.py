"""The case `contrib`: both products of a comparison run in the same kind of process."""

import pytest

from benchmarks.contrib import redis_side
from benchmarks.contrib.action import ActionClient, rate
from benchmarks.nodes import started


def test_a_product_that_does_not_answer_is_named_and_not_measured(monkeypatch):
    monkeypatch.setattr(redis_side, "URL", "redis://127.0.0.1:1/9")
    found = redis_side.measured("Redis GET", lambda: pytest.fail("Redis was asked all the same"))
    assert (found.name, found.rate) == ("Redis GET", None)
    assert "is not responding" in found.why or "is not installed" in found.why


def test_an_action_says_how_much_it_does():
    client = ActionClient(lambda: 200)
    client.put("key", b"")
    assert client.report().records == [200]


@pytest.mark.processes
def test_a_contrib_app_is_used_by_applications_on_several_hosts(tmp_path):
    with started(tmp_path, 2, "database", settings_module="benchmarks.contrib.settings") as cluster:
        assert rate(cluster, "benchmarks.contrib.sequences:in_command", 0.3, threads=2, hosts=2) > 0
