"""Defines the error of a CSI call. It is separate from the client, because every node may have to report it."""

from __future__ import annotations


class CsiCallError(Exception):
    """The CSI plugin rejected the call or could not be reached. `code` is the name of a gRPC status code."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.code = code
        self.text = text
