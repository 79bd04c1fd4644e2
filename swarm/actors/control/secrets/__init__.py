"""Serves requests about secrets and configs. `api` is the actor, and `plan/requests/secrets.py` makes the decisions."""
