"""Real node processes under real faults: `python -m tests.torture --minutes 5`.

Client processes write and read through the nodes of a cluster. Meanwhile a nemesis kills, pauses and isolates nodes,
and fills their disks. A seed draws its schedule. At the end everything is healed, and the run checks that all databases
and logs are equal. The workload (workload.py) decides what the clients do, and checks its own promises: for example,
that no acknowledged write is lost or applied twice, and that the history of the clients is linearizable.
"""
