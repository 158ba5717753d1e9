"""Tests that run the released build of raftlog and the working tree in one cluster."""
