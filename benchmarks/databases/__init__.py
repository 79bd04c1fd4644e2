"""Benchmarks moving a 1 GB database and losing its node: `python -m benchmarks.databases`."""
