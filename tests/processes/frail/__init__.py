"""The app of test_clocks.py."""
