"""What a schema change needs beyond its SQL: the altered tables, roles, partition bounds and concurrent indexes."""
