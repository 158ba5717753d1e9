"""The components that keep checking whether this node has the same rows as the others.

docs/internals/fingerprints.md explains the hashes that they compare, and what those cannot detect.
"""
