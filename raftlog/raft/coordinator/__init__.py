"""What the leader does between clients: it confirms reads, allocates primary keys and grants the write lock.

Both engines use read indexes. Only SQLite uses the keys and the lock, because PostgreSQL's transactions run on the
leader's server, which has sequences and a lock manager of its own.

Guarantees
----------

- A read completes only when its host has every row that was committed before the read began (rule: fresh reads).
- One leader never allocates the same key twice for one counter (rule: keys in order).
- While a claim holds the write lock, no other entry that changes rows enters the log. The lock's holder begins only
  when the holder's host has applied all earlier rows (rule: cluster's write lock).
- The write lock is granted in the order of the claims.
- Nothing here is stored. Every entry is certified at apply, so a lost lock or key can cause a conflict but
  never a wrong result.

Structure
---------

Each node has one Coordinator (coordinator.py), which plays both roles::

    application   the application's node                          the leader's node

    claim ------> Claims (claims.py) ---+- CoordinatorRequest --> LockTable (lock_table.py)
    allocate ---> Allocations (keys.py) +<- CoordinatorResponse - Sequences (keys.py)
    read -------> Reads (reads.py) <---- Raft's ReadIndex ------> raft/consensus/reads.py

A request lists everything that the node's callers hold or wait for, and a response everything that has been granted to
them. Both state facts instead of changes. A node sends its request after each change and repeats the request at short
intervals, and the repetition also covers lost messages, lost connections and new leaders. A claim that is behind
another one of its node waits for the next request, and states how long the claim has waited.

The package performs no I/O and knows no SQL. The time is an argument, the caller holds the node's monitor, and methods
return the callbacks to run outside the monitor instead of calling them.

A conflict, step by step
------------------------

Transactions on hosts b and c both want the write lock. Node a leads, and its log ends at index 7.

1. b's request arrives first. The leader grants b's claim at index 7, and responds.
2. c's request arrives. The leader queues the claim, and its response names b's process as the holder.
3. b applies the log up to 7, and only then answers its caller, whose transaction runs on b's own database.
4. b proposes the transaction under the key of its claim. The leader appends the transaction as entry 8, which ends the
   lock, and grants c's claim at index 8 without waiting for the commit.
5. c applies entry 8 and answers its caller, which therefore sees b's rows.

If b's host had failed in step 3, b's requests would have stopped, and the lock would have passed to c after LEASE.
"""
