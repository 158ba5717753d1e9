"""What a schema change needs beyond its SQL: the altered tables, roles, partition bounds and concurrent indexes.

docs/internals/postgresql.md explains this under "Schema changes" and "Roles".
"""
