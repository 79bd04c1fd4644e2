"""Loads Compose files into a single tree of strings, and prints such a tree.

`files` is the entry point: it parses the YAML, interpolates variables, and merges included and extended files. The
modules of the parent package interpret the keys.
"""
