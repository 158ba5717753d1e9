"""Plays generated views in `manage.py shell`, and prints how they differ from the control.

A refusal must leave what any other exception at that step would leave on one database.
"""

import json
import logging
from collections import Counter
from contextlib import suppress
from functools import partial

from django.db import IntegrityError, connections, router, transaction
from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.test import Client

from raftlog.exceptions import InsideTransaction
from tests.differential.views.bank.models import Account, Twin, Visit
from tests.differential.views.programs import EXISTING_KEYS, generate

ATOMIC_REQUESTS = [(), ("default",), ("default", "replicated"), ("replicated", "default")]  # the innermost first


class Planned(Exception):
    pass


class Refusal(Exception):
    """What the control raises where raftlog has refused."""


class View:
    def __init__(self, account, refused_step=None):
        self.models = {"account": account, "visit": Visit}
        self.refused_step = refused_step
        self.step = 0
        self.reads, self.hooks = [], []

    def __call__(self, steps):
        self.run([*steps, ["end"]])

    def run(self, steps):
        for kind, *arguments in steps:
            self.step += 1
            if self.step == self.refused_step:
                raise Refusal
            getattr(self, f"do_{kind}")(*arguments)

    def do_end(self):
        pass

    def do_atomic(self, steps):
        with transaction.atomic():
            self.run(steps)

    def do_atomic_without_savepoint(self, steps):
        with transaction.atomic(savepoint=False):
            self.run(steps)

    def do_package(self, kind, pk, fails):
        """How a package makes its write part of its caller's transaction."""
        with transaction.atomic(using=router.db_for_write(self.models["account"]), savepoint=False):
            self.do_write("save", "account", 1)  # the other write may find no row
            self.do_write(kind, "account", pk)
            if fails:
                raise Planned

    def do_savepoint(self, steps, end, is_on_both):
        aliases = ["default", router.db_for_write(self.models["account"])] if is_on_both else ["default"]
        names = {alias: transaction.savepoint_create(alias) for alias in dict.fromkeys(aliases)}
        self.run(steps)
        for alias, name in names.items():
            if end == "commit":
                transaction.savepoint_commit(name, alias)
            elif end == "rollback":
                transaction.savepoint_rollback(name, alias)
            elif name:
                with connections[alias].cursor() as cursor:
                    cursor.execute(f"/* by hand */ rollback to {name}")

    def do_catch(self, steps):
        with suppress(Planned, IntegrityError):
            self.run(steps)

    def do_raise(self):
        raise Planned

    def do_set_rollback(self):
        transaction.set_rollback(True)

    def do_hook(self):
        transaction.on_commit(partial(self.hooks.append, self.step))

    def do_read(self):
        self.reads.append(self.rows())

    def do_write(self, kind, name, pk):
        model = self.models[name]
        rows, update = model.objects, f"UPDATE {model._meta.db_table} SET balance = balance + 1 WHERE id = %s"
        with connections[router.db_for_write(model)].cursor() as cursor:
            writes = {
                "create": lambda: rows.create(pk=pk),
                "save": lambda: model(pk=pk, balance=self.step).save(),
                "update": lambda: rows.filter(pk=pk).update(balance=F("balance") - 30),
                "delete": lambda: rows.filter(pk=pk + 1).delete(),  # the first row stays, as everyone's friend
                "bulk_create": lambda: rows.bulk_create([model(pk=pk), model(pk=pk + 1)], ignore_conflicts=True),
                "bulk_update": lambda: rows.bulk_update([model(pk=pk, balance=self.step)], ["balance"]),
                "get_or_create": lambda: rows.get_or_create(pk=pk),
                "update_or_create": lambda: rows.update_or_create(pk=pk, defaults={"balance": self.step}),
                "add_friend": lambda: [row.friends.add(1) for row in rows.filter(pk=pk)],
                "raw": lambda: cursor.execute(update, [pk]),
                "raw_with_comment": lambda: cursor.execute(f"-- SELECT\n{update}", [pk]),
                "raw_with_cte": lambda: cursor.execute(f"WITH one AS (SELECT 1) {update}", [pk]),
                "executemany": lambda: cursor.executemany(update, [[pk], [pk + 1]]),
            }
            writes[kind]()

    def rows(self):
        columns = ("pk", "balance", "friends")
        return [list(model.objects.order_by("pk", "friends").values_list(*columns)) for model in self.models.values()]


def main(seeds):
    logging.disable(logging.ERROR)  # Django logs each view that fails
    outcomes, differences = Counter(), []
    for seed in seeds:
        for aliases in ATOMIC_REQUESTS:
            outcome, ours, stock = compare(generate(seed), aliases)
            outcomes[outcome] += 1
            if ours != stock:
                differences.append(f"seed {seed}, {aliases}: {generate(seed)}\n  stock:   {stock}\n  raftlog: {ours}")
    print(json.dumps({"outcomes": outcomes, "differences": differences}))


def compare(steps, aliases):
    view = View(Account)
    error, ours = play(view, steps, aliases)
    is_request_refused = "replicated" in aliases and isinstance(error, TransactionManagementError)
    is_refused = is_request_refused or isinstance(error, InsideTransaction)
    stock_error, stock = play(View(Twin, view.step if is_refused else None), steps, aliases and ("default",))
    # Once a rollback is due, one database raises at its next query. Two may read on, but must leave the same.
    if is_refused or isinstance(stock_error, TransactionManagementError):
        return "refused" if is_refused else "failed", ours[:2], stock[:2]
    return "failed" if error else "succeeded", (type(error), *ours), (type(stock_error), *stock)


def play(view, steps, aliases):
    """Return the view's exception, and what the view has left and seen."""
    for model in view.models.values():
        with transaction.atomic(using=router.db_for_write(model)):
            model.objects.all().delete()
            model.objects.bulk_create(model(pk=pk, balance=100) for pk in EXISTING_KEYS)
    set_atomic_requests(aliases)
    response = Client(raise_request_exception=False).post("/call/", function=partial(view, steps))
    return response.exc_info and response.exc_info[1], (view.rows(), view.hooks, view.reads)


def set_atomic_requests(aliases):
    """Django nests the blocks in the order of DATABASES."""
    for alias in aliases:
        connections.settings[alias] = connections.settings.pop(alias)
    for alias, options in connections.settings.items():
        options["ATOMIC_REQUESTS"] = alias in aliases
