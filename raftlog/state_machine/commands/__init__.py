"""Commands: their registry, encoding, context, and how one is run."""
