"""The optional part for a project that replicates some models, in an alias beside a stock `default`.

Django's tools mean `default` if they get no alias, and the two databases never share a transaction. This part
guarantees (rule: beside default):

1. A replicated write never commits by itself while a transaction on `default` could still be rolled back.
2. A query that needs both databases is refused, and never answered from an old table.
3. A migration changes only the database that has its model.
4. A model whose rows are still in the other database is not served, until `raft move` has moved them.

Suppose that both aliases have ATOMIC_REQUESTS, and that a view saves a local order and a replicated stock level:

1. Django opens a block on each database. django_internals/atomic_blocks.py notes that they are the request's.
2. The router sends the stock level to the replicated alias. On its first query, moving/guard.py checks that the
   table's rows are there.
3. transactions/writes.py lets the write pass, because it is inside a block. Outside one, it would be refused.
4. If the view rolls a savepoint on `default` back, transactions/rollbacks.py fails the request, because the replicated
   write could not follow.
5. Both blocks commit, and transactions/hooks.py then runs the hooks that name no alias.

The core reaches this package only through parts.py, and only if DATABASES has several aliases. `raftlog.routers` is
its public module.
"""
