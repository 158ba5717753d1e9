"""What an unforeseen error in one of this part's threads does (rule: optional parts)."""

from unittest.mock import Mock

from raftlog.backends.postgresql import components
from raftlog.backends.postgresql.schema.concurrent_index import BUILDING, Build
from raftlog.backends.postgresql.schema.index_builder import IndexBuilder
from tests.waiting import wait_until


def test_only_the_supervisor_of_the_primary_stops_the_node():
    critical = [name for name, each in vars(components).items() if getattr(each, "is_critical", False)]
    assert critical == ["PrimarySupervisor"]


def test_a_build_fails_instead_of_keeping_its_migration_waiting(monkeypatch):
    service = Mock()
    builder = IndexBuilder(Mock(node_id="a"), service, Mock())
    monkeypatch.setattr(builder, "_run_build", Mock(side_effect=KeyError("unforeseen")))
    builder.isolate()
    builder.start()
    build = Build("CREATE INDEX CONCURRENTLY", {}, 0)
    wait_until(lambda: builder._start_or_renew(build) != BUILDING)
    assert "failed unexpectedly" in builder._start_or_renew(build)
    wait_until(builder.failure_warnings)
    builder.ask_to_stop()
    assert builder.join(60) == []
    service.died.assert_not_called()
