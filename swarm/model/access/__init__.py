"""Defines the allow-list for specs, which limits what a user without host privileges may request.

`table` has a rule for every field. `field_rules` applies the table to a spec and returns the required privileges and
ownerships, which `privileges` defines. `values` and `volume_options` hold the allowed values, which the node also uses
to check the final container.
"""
