"""Migrates empty scratch databases with the new code, as a test run would, for `raft move --dry-run`.

An old migration may work only while its model is in `default`. The move does not notice, because the old table is still
there, but afterwards no test database can be created.

Django's test setup changes a process for good, so a second `manage.py` does the work (process.py starts it, and it runs
worker.py). A test run leaves each alias on its real database until that alias's turn. The dry run runs beside the live
site, so it guarantees more:

1. Before the first migration, every alias leads to a scratch database or to none (databases.py).
2. The scratch databases have random names, whatever the TEST settings say, so that runs can overlap.
3. Storages, caches and mail are replaced, and Python's writes to other files are refused (surroundings.py).
4. The worker removes the databases, even if the dry run is killed. If the worker is killed, the dry run does.

A migration that starts a program or calls another service still does so.
"""
