"""Finds the rows and definitions in which nodes differ. The continuous checks are in node/divergence/.

docs/internals/fingerprints.md explains the hashes that both compare.
"""
