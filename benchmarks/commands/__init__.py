"""README's `buy` on three hosts, beside an earlier build. Run `python -m benchmarks.commands`."""
