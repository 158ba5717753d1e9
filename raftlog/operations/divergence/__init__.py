"""Divergence detection: checks that all nodes hold the same rows, continuously and on demand."""
