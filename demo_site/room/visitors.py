"""Simulated customers who pay each other while the page is open, and the responses they received."""

import asyncio
import itertools
import random
from collections import deque
from typing import Any

from demo_site.bank.money import euros
from demo_site.room.room import FLIGHT, POLL_INTERVAL, Room
from raftlog.utils import clock

PEOPLE = ("Ada", "Ben", "Cleo", "Dan", "Eve", "Finn")
OPENING_BALANCE = 100_00  # cents
WAIT_TIMEOUT = 12.0  # seconds that a single payment waits for a leader and its outcome
STEPS_TIMEOUT = 3600.0  # the same for a payment whose messages may have to wait for the visitor's steps
DEPOSIT = 10_00  # cents
FIRST_PAYMENTS = 24  # in quick succession, so that there is a log to look at
PAUSES = {"live": 0.15, "slow": 3.5 * FLIGHT, "steps": 0.0}  # seconds between two payments


class Visitors:
    def __init__(self, room: Room) -> None:
        self.room = room
        self.acknowledged: set[str] = set()  # references of the acknowledged transfers
        self.paid_in = 0  # acknowledged deposits, in cents
        self.is_resting = False  # paused while a scene makes its own payments
        self.have_begun = False  # whether the accounts are open and the first payments are made
        self._deposits = 0  # the visitor's own that have no outcome yet
        self._numbers = itertools.count(1)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._done: deque[float] = deque()  # when the payments of the last seconds were acknowledged
        self._next_step = asyncio.Event()

    @property
    def count(self) -> int:
        """The number of acknowledged transfers."""
        return len(self.acknowledged)

    async def run(self) -> None:
        """Open the accounts, and pay until the event loop ends."""
        await self._open_accounts()
        await self.pay_many(await self.room.some_leader(), FIRST_PAYMENTS)
        self.room.set_pace("slow")
        self.have_begun = True
        while True:
            await self._pause()
            if payer := self._at():
                self._begin(self.pay(payer, STEPS_TIMEOUT if self.room.pace == "steps" else WAIT_TIMEOUT))

    async def _open_accounts(self) -> None:
        """Repeat each opening deposit until it is confirmed, because the visitor may already be killing nodes."""
        deposits = [{"name": name, "amount": OPENING_BALANCE, "idempotency_key": f"open-{name}"} for name in PEOPLE]
        while deposits:
            answers = await self._pay_all(await self.room.some_leader(), "pay_in", deposits, WAIT_TIMEOUT)
            deposits = [deposit for deposit, answer in zip(deposits, answers, strict=True) if answer != "done"]
            await asyncio.sleep(POLL_INTERVAL)

    async def _pause(self) -> None:
        """Wait until the next payment is due. In slow motion only one is in flight at a time, unless it stalls."""
        began = clock.monotonic()
        self._next_step.clear()
        while (
            self.is_resting
            or self.room.with_waiting_request()  # in slow motion, it could time out behind a stream of payments
            or clock.monotonic() < began + PAUSES[self.room.pace]
            or (self.room.pace == "steps" and not self._next_step.is_set())
        ):
            await asyncio.sleep(0.05)

    def step(self) -> None:
        """Advance the messages in flight or, if there are none, start the next payment."""
        if self.room.view.get("held"):
            self.room.step()
        elif self.room.with_majority():
            self._next_step.set()
        else:
            self.room.story.say(f"There is no next step. {self._outage()}", "down")

    def _at(self) -> str:
        """Choose a node for a payment, preferring one that can reach a majority."""
        return random.choice(self.room.with_majority() or self.room.up or [""])

    def _outage(self) -> str:
        cause = "No node can reach a majority" if self.room.up else "No node is running"
        return f"{cause}, so bring some back first."

    def _begin(self, work: Any) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def transfer(self) -> dict[str, Any]:
        source, target = random.sample(PEOPLE, 2)
        amount = random.randint(1, 9) * 100
        return {"source": source, "target": target, "amount": amount, "reference": f"transfer-{next(self._numbers)}"}

    async def pay(self, node_id: str, timeout: float = WAIT_TIMEOUT) -> str:
        [answer] = await self.pay_many(node_id, 1, timeout)
        return answer

    async def pay_many(self, node_id: str, count: int, timeout: float = 60.0) -> list[str]:
        """Make `count` transfers at this node and return the responses."""
        return await self._pay_all(node_id, "transfer", [self.transfer() for _ in range(count)], timeout)

    async def _pay_all(self, node_id: str, command: str, payments: list[dict[str, Any]], timeout: float) -> list[str]:
        answers = await self.room.pay(node_id, command, payments, timeout)
        done = [payment for payment, answer in zip(payments, answers, strict=True) if answer == "done"]
        self.acknowledged |= {payment["reference"] for payment in done if "reference" in payment}
        self.paid_in += sum(payment["amount"] for payment in done if "reference" not in payment)
        self._done.extend([clock.monotonic()] * len(done))
        return answers

    def pay_in(self, name: str) -> None:
        """Make a deposit for the person viewing the page."""
        if self.room.with_majority():
            self._begin(self._pay_in(name))
        else:
            self._tell(f"{name}’s deposit was not made. {self._outage()}")

    async def _pay_in(self, name: str) -> None:
        """Repeat the deposit until its outcome is known. The idempotency key makes it take effect only once."""
        deposit = {"name": name, "amount": DEPOSIT, "idempotency_key": f"deposit-{next(self._numbers)}"}
        node_id = self._at()
        self._count_deposits(+1)
        self._tell(f"{name} deposits €{euros(DEPOSIT)} at node {node_id}.")
        while (answer := await self._try_deposit(node_id, deposit)) in ("unknown", "refused"):
            self._tell(f"{name} has no confirmation from node {node_id}, and asks again once a majority is reachable.")
            await asyncio.sleep(FLIGHT)
            node_id = random.choice(await self.room.until(self.room.with_majority))
        self._count_deposits(-1)
        if answer == "done":
            self._tell(f"{name} is told: your deposit is safe. A majority has it on disk.")
        else:
            self._tell(f"{name} is told: the deposit failed ({answer}).")

    def _count_deposits(self, change: int) -> None:
        self._deposits += change
        self.room.view.show("has_open_deposit", self._deposits > 0)

    async def _try_deposit(self, node_id: str, deposit: dict[str, Any]) -> str:
        """Wait for the node's answer for as long as it can reach a majority, however slowly the visitor steps."""
        paying = asyncio.create_task(self._pay_all(node_id, "pay_in", [deposit], STEPS_TIMEOUT))
        await self.room.until(lambda: paying.done() or node_id not in self.room.with_majority())
        if not paying.done():
            paying.cancel()
            return "unknown"
        [answer] = paying.result()
        return answer

    def _tell(self, text: str) -> None:
        """Report on a deposit in the story, and also beside the form, from where the story may be out of view."""
        self.room.story.say(text)
        self.room.view["deposit"] = [text]  # a new object, so that the page also receives a repeated text

    def per_second(self) -> int:
        while self._done and self._done[0] < clock.monotonic() - 3:
            self._done.popleft()
        return round(len(self._done) / 3)
