"""Manages the connection to a Docker Engine.

`client` creates the SDK client, `engine` makes calls through it, and `streams` reads streaming responses. `calls` makes
requests without the SDK.
"""
