"""Defines the exception raised by a failed CSI call. The exception is kept separate from the CSI client, because any
node may have to report it.
"""

from __future__ import annotations


class CsiCallError(Exception):
    """The CSI plugin rejected the call or could not be reached. `code` is the name of a gRPC status code."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.code = code
        self.text = text
