"""The programs that test_fork.py runs, each in a process of its own."""
