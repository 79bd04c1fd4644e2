"""Defines the Docker JSON fields of services and containers as tables that work in both directions. Pure.

`service` and `container` list the fields, `converters` holds the converters for their values, and `table` applies the
lists.
"""
