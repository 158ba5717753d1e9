"""What the public API guarantees. test_guarantees.py runs these tests on a follower of each setup's cluster."""
