"""The requests of each workload. No two processes share a user, so only tpcc, counter and mixed write the same rows."""

import random
from typing import Final

WORKLOADS: Final = {
    "shop": "a session, a user, 14 more reads of one table each, get_or_create(), an insert and an update",
    "join": "shop, with one select_related()",
    "browse": "join, but 95 % of the requests only read",
    "pages": "browse without ATOMIC_REQUESTS, as Django's default is",
    "forms": "shop without ATOMIC_REQUESTS, so that each write commits by itself",
    "wait": "shop, with --wait ms of other work between its writes and the commit",
    "home": "TPC-C's new-order and payment, with a warehouse for each process",
    "tpcc": "the same on --warehouses shared warehouses",
    "counter": 'update(n=F("n") + 1) of one row, outside a transaction',
    "mixed": "shop, but one request in ten is that of counter",
    "stale": "browse, but raftlog skips the check that makes reads fresh",
}
WITHOUT_ATOMIC_REQUESTS: Final = ("pages", "forms")
USERS_EACH: Final = 30  # for each application process
PRODUCTS: Final = 300
ITEMS: Final = 1000
DISTRICTS: Final = 10  # for each warehouse
CUSTOMERS: Final = 8  # for each district


def session_key(user: int) -> str:
    return f"s{user:031d}"


def next_request(rng: random.Random, process: int, workload: str, warehouses: int, wait: float) -> tuple[str, str, str]:
    """Return the method, the view and the query string. Only a POST writes."""
    if workload == "counter" or (workload == "mixed" and rng.random() < 0.1):
        return "POST", "counter", ""
    if workload in ("tpcc", "home"):
        warehouse = process + 1 if workload == "home" else rng.randint(1, warehouses)
        query = f"w={warehouse}&d={rng.randint(1, DISTRICTS)}&c={rng.randint(1, CUSTOMERS)}"
        if rng.random() < 0.5:
            return "POST", "payment", query
        items = rng.sample(range(1, ITEMS + 1), rng.randint(5, 15))
        return "POST", "new_order", f"{query}&items={','.join(map(str, items))}"
    more = {
        "join": "&join=1",
        "browse": "&join=1",
        "pages": "&join=1",
        "stale": "&join=1&stale=1",
        "wait": f"&wait={wait}",
    }
    method = "GET" if workload in ("browse", "pages", "stale") and rng.random() < 0.95 else "POST"
    return method, "shop", f"product=p{rng.randint(1, PRODUCTS)}{more.get(workload, '')}"
