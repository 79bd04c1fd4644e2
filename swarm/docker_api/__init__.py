"""Converts between cluster objects and Docker Engine API JSON, in both directions. Pure.

`fields` lists each field of a service once, with its JSON key, its attribute and its converter. An update is merged
into the stored spec: a field that a client sends back unchanged keeps its stored value, so settings that the API cannot
express are preserved. The other modules each handle one kind of object, and `filters` parses query filters.
"""
