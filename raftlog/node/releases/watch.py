"""The node's `release` thread, which notices a new release, and follows it or says why it does not.

Rules: following a release, noticing a release.
"""

import logging
import random
from math import inf
from typing import Any, Final, NamedTuple

from raftlog.client.loaded_release import LoadedRelease, own_release
from raftlog.conf import Settings
from raftlog.node.releases.check import CheckedRelease, CheckFailed, check_release
from raftlog.node.releases.files import ProjectChange, ProjectFiles, watched_files
from raftlog.node.releases.launch import Launch
from raftlog.node.releases.restart import HeldInVain, Restart, RunningNode
from raftlog.node.releases.turns import Postponed, Stage, Turns
from raftlog.node.releases.web_processes import DIRECTORY, WebProcesses
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import Handlers, handlers_of
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.threads import OnDeath, SetStatus
from raftlog.utils import clock
from raftlog.utils.backoff import Backoff
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

POLL_INTERVAL: Final = 0.5  # seconds between looks for a web process or a SIGHUP
SCAN_INTERVAL: Final = 20.0  # seconds between scans of the files without either
RECENT_SCAN: Final = 1.0  # seconds for which a scan is reused while a restart is pending
QUIET_TIME: Final = 2.0  # seconds without a change, because a recycled web worker may load half a release
MAX_PAUSE: Final = 300.0  # seconds until a check is repeated, or work is held back again
MAX_NAMED: Final = 5  # settings in a message
_FORMER: Final = "runs a former release, because"


class _Trial(NamedTuple):
    """The outcome of a check, which is repeated less and less often, for example until `migrate` has run."""

    subject: object  # what was checked
    web: LoadedRelease  # the latest web process at that time
    first_at: float
    expires_at: float
    outcome: CheckedRelease | CheckFailed


class ReleaseWatch(Component):
    """Runs the thread that notices a new release and follows it.

    The thread owns all fields. Others read `_warning` and the stage, and use `_files`.
    """

    def __init__(
        self, settings: Settings, launch: Launch, turns: Turns, restart: Restart, node: RunningNode, on_death: OnDeath
    ) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings
        self._launch = launch
        self._turns = turns
        self._restart = restart
        self._node = node
        self._web = WebProcesses(settings.data_dir, launch)
        self._files: ProjectFiles | None = None  # until the thread has read them
        self._trial: _Trial | None = None
        self._is_refused = False  # whether the node has found that it must not follow
        self._warning: Problem | None = None
        self._random = random.Random()
        self._pauses = Backoff(5.0, MAX_PAUSE, self._random.random)  # after work was held back in vain
        self._paused_until = -inf
        self._pending_since = inf
        restart.on_wait = self._note_wait
        self.add_thread("release", self._main)

    def status(self) -> dict[str, Any]:
        return {"warnings": [warning] if (warning := self._warning) else []}

    def handlers(self) -> Handlers:
        return handlers_of(self._turns)

    def is_restart_expected(self) -> bool:
        """Return whether the project has changed, and nothing is known to prevent a restart. Thread-safe.

        Another host's web server may have loaded the release just before this one's does.
        """
        if self._turns.stage is Stage.PENDING:
            return True
        return self._files is not None and not self._is_refused and self._files.change(RECENT_SCAN) is not None

    def _main(self, set_status: SetStatus) -> None:
        seen = self._launch.hangup_at
        set_status("reading the project's files")  # at once, because any file that is written earlier counts as changed
        files = self._files = ProjectFiles(watched_files(), self._launch.links, own_release().loaded_at)
        set_status("waiting for a release")
        while self.wait_for_work(self._interval()) and not self._node.is_stopping():
            set_status("comparing the project with the release that is loaded")
            is_news = self._web.poll() or self._launch.hangup_at != seen
            seen = self._launch.hangup_at
            max_age = RECENT_SCAN if self._turns.stage is Stage.PENDING else SCAN_INTERVAL
            self._consider(files, files.change(0.0 if is_news else max_age))
            set_status("waiting for a release")

    def _interval(self) -> float:
        """Return the seconds until the next check.

        While a restart is pending, the interval is random, so that the nodes that wait for their turn do not retry in
        lockstep. It also grows as the wait continues.
        """
        if self._turns.stage is not Stage.PENDING:
            return POLL_INTERVAL
        waited = clock.monotonic() - self._pending_since
        return min(max(waited / 50, 0.1), 2.0) * self._random.uniform(0.5, 1.5)

    @property
    def _can_restart(self) -> bool:
        return self._launch.can_repeat and not self._settings.is_temporary  # which would leave the cluster

    def _consider(self, files: ProjectFiles, change: ProjectChange | None) -> None:
        """Take the next step towards the release that this host has, and note the reason if that is all for now."""
        try:
            if change is None:
                self._consider_settings(files)
            elif not self._can_restart:
                self._refuse(f"{change.path} has changed, and this node cannot restart itself. Restart it by hand")
            elif max(self._web.latest.loaded_at, self._launch.hangup_at) < change.changed_at:
                reason = f"{change.path} has changed. Restart the web server, or send SIGHUP to the node"
                self._note(Stage.STALE, reason)
            else:
                self._consider_change(files, change)
        except CheckFailed as error:
            reason = f"the new one does not start: {error}. Correct it, and deploy again"
            self._refuse(reason, WarningCode.RELEASE_FAILS)

    def _consider_change(self, files: ProjectFiles, change: ProjectChange) -> None:
        """Check the release in the changed files, and then restart for it, refuse it or keep waiting.

        Call this once a web process or a SIGHUP has followed the change. Raises CheckFailed.
        """
        if self._turns.stage is not Stage.PENDING and not self._is_refused:
            self._note_wait("the check of the new one")
        checked = self._check(change)
        is_asked = self._launch.hangup_at >= change.changed_at
        if checked.refusal:
            self._refuse(checked.refusal)
        elif not is_asked and DIRECTORY in self._web.differences(checked.loaded):
            self._refuse(self._describe_other_directory(checked))
        elif 0 <= clock.wall_seconds() - change.changed_at < QUIET_TIME:
            self._note_wait("the project's files to stop changing")
        else:
            self._follow(files, change)

    def _consider_settings(self, files: ProjectFiles) -> None:
        """Restart or warn if a web process has other settings than the node, although the watched files are unchanged.

        Raises CheckFailed.
        """
        has_same_files = self._web.latest.loaded_at > files.written_at
        if not (has_same_files and self._can_restart and self._web.compare_with_node()):
            self._note(Stage.CURRENT, "")
            return
        checked = self._check(None)
        self._web.note_trial(checked.loaded)
        different, not_followed = self._web.differences(own_release()), self._web.differences(checked.loaded)
        if different - not_followed:  # they come from a file that is not watched, so a restart would bring them
            if checked.refusal:
                self._refuse(checked.refusal)
            else:
                self._follow(files, None)
        elif DIRECTORY in different:
            self._refuse(self._describe_other_directory(checked))
        elif different:
            names = ", ".join(sorted(different)[:MAX_NAMED])
            self._refuse(
                f"the web server has other values for {names}, which come from its environment. Restart the node by "
                "hand, with that environment"
            )
        else:
            self._note(Stage.CURRENT, "")

    def _describe_other_directory(self, checked: CheckedRelease) -> str:
        return (
            f"the web server runs from {self._web.latest.directory}, but the node's command line leads to "
            f"{checked.loaded.directory}. Restart the node by hand. If a link is switched for each release, name that "
            "link in the path of manage.py"
        )

    def _check(self, change: ProjectChange | None) -> CheckedRelease:
        """Return the outcome of a recent check of this release, or run one. Raises CheckFailed."""
        subject = change and change.contents, self._launch.hangup_at
        now, trial = clock.monotonic(), self._trial
        if trial is not None and trial.subject != subject:
            trial = None
        if trial is None or now >= trial.expires_at or self._is_outdated(trial):
            outcome: CheckedRelease | CheckFailed
            try:
                outcome = check_release(self._settings, self._launch, self._node.is_stopping)
            except CheckFailed as error:
                outcome = error
            has_passed = isinstance(outcome, CheckedRelease) and not outcome.refusal
            first_at, now = trial.first_at if trial else now, clock.monotonic()
            lifetime = min(max((now - first_at) / 4, 30.0 if has_passed else 2.0), MAX_PAUSE)
            trial = self._trial = _Trial(subject, self._web.latest, first_at, now + lifetime, outcome)
        if isinstance(trial.outcome, CheckFailed):
            raise trial.outcome.with_traceback(None)
        return trial.outcome

    def _is_outdated(self, trial: _Trial) -> bool:
        """Return whether a web process has been loaded since a check that it may contradict."""
        if self._web.latest == trial.web:
            return False
        outcome = trial.outcome
        return isinstance(outcome, CheckFailed) or bool(outcome.refusal or self._web.differences(outcome.loaded))

    def _follow(self, files: ProjectFiles, change: ProjectChange | None) -> None:
        def is_still_wanted() -> bool:
            latest = files.change(0.0)
            return (latest and latest.contents) == (change and change.contents)

        if self._turns.stage is not Stage.PENDING:
            self._note_wait("its turn")
        if clock.monotonic() < self._paused_until:
            return
        try:
            self._restart.attempt(is_still_wanted)
        except Postponed as postponed:
            self._note_wait(str(postponed))
            if isinstance(postponed, HeldInVain):
                self._paused_until = clock.monotonic() + self._pauses.next()
        else:
            reason = f"{change.path} has changed" if change else "its settings have changed"
            fields = log_fields("release_followed", node=self._node_id, reason=reason)
            logger.info("%s restarts for a new release, because %s", self._node_id, reason, extra=fields)

    def _note_wait(self, awaited: str) -> None:
        self._note(Stage.PENDING, f"it waits for {awaited}. It then restarts by itself")

    def _refuse(self, reason: str, code: WarningCode = WarningCode.FORMER_RELEASE) -> None:
        before = self._warning
        self._note(Stage.STALE, reason, code)
        self._is_refused = True
        if self._warning != before and not self._node.is_stopping():
            fields = log_fields("release_refused", node=self._node_id, reason=reason)
            logger.warning("%s %s", self._node_id, self._warning, extra=fields)

    def _note(self, stage: Stage, reason: str, code: WarningCode = WarningCode.FORMER_RELEASE) -> None:
        self._warning = Problem(code, f"{_FORMER} {reason.rstrip('.')}") if reason else None
        self._turns.stage = stage
        self._is_refused = False
        if stage is Stage.PENDING:
            self._pending_since = min(self._pending_since, clock.monotonic())
        else:
            self._pending_since = inf
            self._restart.give_up()
