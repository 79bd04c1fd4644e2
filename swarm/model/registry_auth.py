"""Decodes registry credentials, as they appear in a spec and in the Engine API's `X-Registry-Auth` header."""

from __future__ import annotations

from base64 import b64decode


def decode_registry_auth(text: str) -> bytes:
    """Decode Base64 in the standard or the URL-safe alphabet, with or without padding.

    Clients differ in both, and Python 3.15 deprecates passing the standard alphabet to `urlsafe_b64decode`. Other ASCII
    characters are ignored. An impossible length, or a character that is not ASCII, raises `ValueError`.
    """
    return b64decode(text.replace("-", "+").replace("_", "/") + "==")
