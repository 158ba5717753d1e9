"""A cluster that runs inside the test's process. `RaftCluster` is defined in cluster.py."""
