"""Parses and formats text that users write: durations, templates, and quoted input in error messages."""
