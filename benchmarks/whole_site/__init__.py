"""The same Django site on three hosts, with raftlog and with its alternatives. `python -m benchmarks` runs it."""
