"""Serves requests about secrets and configs. `api` contains the actor, and `plan/requests/secrets.py` computes the changes."""
