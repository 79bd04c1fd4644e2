"""Applies the template language of `swarm.model.text.templates` to service specs, secrets and configs."""
