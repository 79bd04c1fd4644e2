"""Tests that the request limits apply to every message that a user or an anonymous client can send."""

from __future__ import annotations

import msgpack
import pytest

import swarm.wire.messages.all  # noqa: F401
from swarm.ca.identity import PeerRole
from swarm.runtime.errors import SwarmError
from swarm.wire.codec import decode_message
from swarm.wire.mux.frames import REQUEST_BODY_BYTES_MAX, REQUEST_ENTRIES_MAX
from swarm.wire.registry import list_declarations

BODIES = {
    "too large": bytes(REQUEST_BODY_BYTES_MAX + 1),
    "exceeds max_array_len": msgpack.packb([[""] * (REQUEST_ENTRIES_MAX + 1)]),
    "too many entries": msgpack.packb([[""] * REQUEST_ENTRIES_MAX] * 3),
}


@pytest.mark.parametrize("refusal", BODIES)
def test_client_messages_are_limited_before_they_are_decoded(refusal: str) -> None:
    messages = [one for one in list_declarations() if one.roles & {PeerRole.PERSON, PeerRole.ANONYMOUS, PeerRole.LOCAL}]
    assert {"exec.run", "ca.join", "drills.start"} <= {one.tag for one in messages}
    for message in messages:
        with pytest.raises(SwarmError, match=refusal):
            decode_message(message, BODIES[refusal])
