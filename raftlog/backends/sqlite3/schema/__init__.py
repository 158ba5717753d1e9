"""Schema changes: which tables they have altered, and whether every host can repeat them."""
