"""Serves requests about the cluster itself: its settings, root certificate, join tokens and manager autolock.

`roots_api` and `tokens` define actors, and `cluster_api` is part of the `control` actor. The resulting changes are
computed in `tokens`, `plan/requests/settings.py` and `plan/requests/root_rotation.py`.
"""
