"""The allow-list for specs: what a user without host privileges may ask for. Pure.

`table` gives a verdict for every field. `verdicts` applies it to a spec and returns requirements, which `privileges`
defines. `values` and `volume_options` hold the allowed values, which the node's check of the final container uses too.
"""
