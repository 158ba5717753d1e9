"""Makes every node of this process use LogOnlyStateMachine."""

from django.apps import AppConfig

from benchmarks.log_only.state_machine import LogOnlyStateMachine


class LogOnlyConfig(AppConfig):
    name = "benchmarks.log_only"

    def ready(self) -> None:
        from raftlog.node.node import Node  # it imports models

        Node.make_state_machine = lambda node: LogOnlyStateMachine()  # type: ignore[method-assign, assignment]
