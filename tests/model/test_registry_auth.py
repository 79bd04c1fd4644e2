"""Tests the forms of Base64 in which clients send registry credentials."""

from base64 import b64encode, urlsafe_b64encode

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from swarm.model.registry_auth import decode_registry_auth


@pytest.mark.parametrize("encode", [b64encode, urlsafe_b64encode])
@given(st.binary())
@example(b"\xfb\xff")
def test_either_alphabet_is_decoded_with_or_without_padding(encode, data):
    text = encode(data).decode()
    assert decode_registry_auth(text) == decode_registry_auth(text.rstrip("=")) == data
