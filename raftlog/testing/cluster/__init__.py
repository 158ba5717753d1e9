"""A cluster that runs inside the test's process. `Cluster` is defined in cluster.py."""
