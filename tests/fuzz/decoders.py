"""Lists the decoders for all input from peers, clients and files, with valid samples."""

from __future__ import annotations

from typing import Final

from tests.fuzz import files, network, services, transfers
from tests.fuzz.trial import Decoder

DECODERS: Final[dict[str, Decoder]] = {
    decoder.name: decoder for decoder in (*network.DECODERS, *files.DECODERS, *services.DECODERS, *transfers.DECODERS)
}
"""All decoders by name. A new decoder belongs in the table of one of these modules."""
