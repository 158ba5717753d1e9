"""Finds the rows and definitions in which nodes differ. The continuous checks are in node/divergence/."""
