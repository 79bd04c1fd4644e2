"""Tests that key files round-trip and that corruption is detected."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.key_files import DATA_KEY_BYTES, decode_data_key, decode_identity, encode_data_key, encode_identity
from tests.examples import examples

ROOT_KEY, NODE_KEY, OTHER_KEY = (pki.generate_key(bytes([n]) * pki.KEY_RANDOM_BYTES) for n in (1, 2, 3))
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
ROOT = pki.create_root_certificate(ROOT_KEY, SERIAL, 1.8e9)
LEAF = pki.CertificateAuthority(ROOT, ROOT_KEY).issue(
    pki.create_csr(NODE_KEY), node_id="n", cluster_id="c", role=PeerRole.WORKER, expiry_s=1e6, serial=SERIAL,
    now=1.8e9,
)  # fmt: skip


def test_identity_round_trips_with_its_chain() -> None:
    credentials = decode_identity(encode_identity(LEAF + ROOT, NODE_KEY), ROOT)
    assert (credentials.certificate_pem, credentials.key_pem, credentials.root_pem) == (LEAF + ROOT, NODE_KEY, ROOT)
    assert "PRIVATE" not in repr(credentials)


def test_mismatched_key_and_certificate_are_neither_written_nor_read() -> None:
    with pytest.raises(pki.CertificateError, match="does not belong"):
        encode_identity(LEAF, OTHER_KEY)
    with pytest.raises(pki.CertificateError, match="does not belong"):
        decode_identity(OTHER_KEY + LEAF, ROOT)


@settings(max_examples=examples(50))
@given(st.integers(0, 5000))
def test_truncated_identity_is_rejected(length: int) -> None:
    whole = encode_identity(LEAF, NODE_KEY)
    torn = whole[: length % (len(whole) - 1)]
    with pytest.raises(pki.CertificateError):
        decode_identity(torn, ROOT)


@given(st.binary(min_size=DATA_KEY_BYTES, max_size=DATA_KEY_BYTES))
def test_data_key_round_trips(key: bytes) -> None:
    assert decode_data_key(encode_data_key(key)) == key


@settings(max_examples=examples(50))
@given(st.integers(0, 200), st.integers(0, 255))
def test_corrupt_data_key_is_rejected(at: int, value: int) -> None:
    key = bytes(range(DATA_KEY_BYTES))
    data = bytearray(encode_data_key(key))
    data[at % len(data)] = value
    try:
        assert decode_data_key(bytes(data)) == key
    except pki.CertificateError:
        pass
