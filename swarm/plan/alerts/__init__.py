"""Decides when alerts fire and are resolved, and what is posted to which webhook. Pure."""
