"""The app of test_divergence.py. Its commands are not deterministic, so that the hosts diverge."""
