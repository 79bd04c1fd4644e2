"""Benchmarks, one module per question. Each prints medians and p99 with units, next to a baseline from the same run if
there is one.
"""
