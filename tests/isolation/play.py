"""Sends the steps of one permutation, and notes when each of them ends."""

import select
import time

from tests.isolation.specs import texts

GRACE = 2.0  # seconds for a step that should wait, if no server shows that it does
WAIT_TIMEOUT = 15.0  # for a step that should end
QUEUED = 1.2  # for a step that should not wait at all, while a server shows that it does
LONG = 240.0  # for a setup or a teardown


class Play:
    """The steps of one permutation. Each gets `ended`: the number of the last step that had been sent when it ended."""

    def __init__(self, side, sessions, steps, control, is_settled):
        self.side, self.sessions, self.control, self.is_settled = side, sessions, control, is_settled
        self.steps = [
            {"name": name, "session": n, "sql": sql, "loose": is_loose, "ended": None}
            for name, n, sql, is_loose in steps
        ]
        self.running = {}  # agent -> number of its step
        self.behind = {agent: [] for agent in sessions}  # steps whose turn came while their session was waiting
        self.overdue = set()
        self.now = 0

    def run(self):
        for number, step in enumerate(self.steps):
            agent = self.sessions[step["session"]]
            if agent in self.running and not self.control:  # a timeout or a deadlock is going to end it
                self.finish([agent], WAIT_TIMEOUT)
                self.settle()
            self.now = number
            self.behind[agent].append(number)
            self.collect(0)
            self.settle()
            if self.is_settled:
                self.side.catch_up()
        self.finish(self.sessions, WAIT_TIMEOUT)
        return self.steps

    def collect(self, timeout):
        """Note the steps that have ended, and send those that are due. Returns whether there were any."""
        pipes = {agent.process.stdout: agent for agent in self.running}
        ready = select.select(list(pipes), [], [], timeout)[0] if pipes else []
        for agent in map(pipes.get, ready):
            step = self.steps[self.running.pop(agent)]
            step.update(agent.answer(), ended=self.now, seconds=round(time.monotonic() - step["seconds"], 2))
        for agent, due in self.behind.items():
            if due and agent not in self.running:
                self.running[agent] = due.pop(0)
                self.steps[self.running[agent]]["seconds"] = time.monotonic()
                agent.call("send", texts(self.steps[self.running[agent]]["sql"]))
        return bool(ready)

    def finish(self, agents, seconds):
        ends = time.monotonic() + seconds
        while any(each in self.running for each in agents) and time.monotonic() < ends:
            self.collect(0.1)

    def limits(self, number):
        """How long the step gets now: in all, and while it is seen to wait for a lock."""
        if not self.control:
            return LONG, 0.0
        ended = self.control[number]["ended"]
        if number in self.overdue or ended is None or ended > self.now:
            return GRACE, 0.0
        wait_timeout = WAIT_TIMEOUT + 30 * self.control[number]["seconds"] * (
            ended == number and not self.control[number]["waited"]
        )
        return wait_timeout, WAIT_TIMEOUT if self.control[number]["waited"] else QUEUED

    def settle(self):
        """Return once every step that is running can be taken to wait."""
        began, since = time.monotonic(), {}
        while self.running:
            if self.collect(0.04 if self.side.raftlog else 0.005):
                began, since = time.monotonic(), {}
                continue
            blocked, now = self.side.blocked(list(self.running), self.sessions), time.monotonic()
            since, seen_before = {each: since.get(each, now) for each in blocked}, since
            waits = []
            for agent, number in self.running.items():
                in_all, while_blocked = self.limits(number)
                waits.append(
                    now - began > in_all
                    or (agent in since and agent in seen_before and now - since[agent] >= while_blocked)
                )
            if all(waits) and not any(each.has_answer() for each in self.running):
                for number in self.running.values():
                    self.steps[number]["waited"] = True
                    if self.control and (self.control[number]["ended"] or 0) <= self.now:
                        self.overdue.add(number)
                break
        for step in self.steps:
            step.setdefault("waited", False)
