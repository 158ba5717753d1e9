"""Moves the rows of models whose router has changed its mind, between `default` and the replicated database.

That change needs no migration, so nothing in Django moves the rows. The *source* is the database that has them, in the
*old table*. The *target* is the one that the router names, with the *new table* of the same name. Either database can
be either. `migrate` creates the new table and marks it as waiting, the router refuses the model's queries meanwhile,
and `raft move` fills it (rule: moving models).
"""
