"""Measures how long a one-line change of `examples/shop` takes to serve. Run `python -m benchmarks.deploy`."""
