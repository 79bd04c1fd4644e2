"""Explains where the tasks of a service run, for `swarm svc why`. `plan/requests/services.py` decides changes to services."""
