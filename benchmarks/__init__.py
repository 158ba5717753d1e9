"""The benchmarks. README.md lists their commands."""
