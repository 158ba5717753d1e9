"""What a transaction needs to run without the cluster's write lock (rules: retries, certification).

Other hosts commit while such a transaction runs, so it has three more concerns:

- Its entry must say what it depends on. dependencies.py collects that from the read set (read_set.py, lookups.py), the
  keys that the leader has allocated (keys.py, transaction/key_allocation.py) and its additions (additions.py).
- It must not keep its own host from applying their entries. If it holds the host's write lock for too long
  (hold_watch.py, hold_limit.py), it is rolled back and later redone (pause.py, redo.py).
- A simple INSERT depends on so little that it need not run locally at all (execution/fast_insert.py).

A deferred transaction that takes the lock has a read set too, because such a transaction reads before its first write
takes the lock.
"""
