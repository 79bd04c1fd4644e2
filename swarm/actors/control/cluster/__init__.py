"""Serves requests about the cluster itself: its settings, root certificate, join tokens and manager autolock.

`roots_api` and `tokens` are actors, and `cluster_api` is a part of the actor `control`. The decisions are in `tokens`,
and in
`settings` and `root_rotation` of `plan/requests`.
"""
