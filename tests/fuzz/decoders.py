"""The decoders of everything that a peer, a client or a file brings, with valid samples."""

from __future__ import annotations

from typing import Final

from tests.fuzz import files, network, services, transfers
from tests.fuzz.trial import Decoder

DECODERS: Final[dict[str, Decoder]] = {
    decoder.name: decoder for decoder in (*network.DECODERS, *files.DECODERS, *services.DECODERS, *transfers.DECODERS)
}
"""By name. A new decoder belongs in the table of one of these modules."""
