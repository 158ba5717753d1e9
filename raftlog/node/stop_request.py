"""Why and how soon the node of `raft run` is to stop."""

import threading


class StopRequest:
    """Records that the node has been asked to stop or to restart.

    Signal handlers and the release thread call the methods. Any thread may read the fields.
    """

    def __init__(self) -> None:
        self.asked = threading.Event()
        self.at_once = threading.Event()  # without waiting for the host's open work
        self._is_signalled = False
        self._wants_restart = False

    @property
    def restarts(self) -> bool:
        """Whether the process is to execute itself again. A signal cancels that, whichever of the two came first."""
        return self._wants_restart and not self._is_signalled

    def on_terminate(self, *_: object) -> None:
        self._is_signalled = True
        self.asked.set()

    def on_interrupt(self, *_: object) -> None:
        if self._is_signalled:
            self.at_once.set()
        self.on_terminate()

    def restart(self) -> None:
        self._wants_restart = True
        self.asked.set()
