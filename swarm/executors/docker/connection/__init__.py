"""The connection to a Docker Engine.

`client` makes the SDK's client, `engine` calls it, and `streams` reads answers that last. `calls` does without the SDK.
"""
