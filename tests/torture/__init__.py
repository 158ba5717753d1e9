"""Real node processes under real faults: `python -m tests.torture --minutes 5`.

Client processes write and read through the nodes of a cluster. Meanwhile a nemesis kills, pauses and isolates nodes,
and fills their disks. A seed draws its schedule. At the end everything is healed, and the run checks four promises:

- No acknowledged write is lost.
- No write is applied twice.
- All databases are equal.
- The history of the clients is linearizable.

With `--workload orm`, it also checks that the hosts behave as one database (orm_promises.py).
"""
