"""Models that have become replicated after `migrate` had created their tables in `default`.

That change needs no migration, so nothing in Django moves the rows. The *old table* is the one in `default`, and the
*new table* that of the same name in the replicated database. `migrate` records that a new table waits for its rows,
the router refuses its queries meanwhile, and `raft move` fills it.
"""
