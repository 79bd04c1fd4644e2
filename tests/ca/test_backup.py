"""Tests for the backup format: a sealed backup opens only with its passphrase, and corruption is detected."""

from __future__ import annotations

import json
from functools import cache

import pytest
from attrs import asdict, evolve
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca.backup import BACKUP_MAGIC, BackupError, decode, encode, parse_header
from tests.examples import examples

RANDOM = bytes(range(28))
BODY = b"the state of a cluster" * 10


@cache
def make_backup(passphrase: str = "") -> bytes:
    return encode("c1", 42, 1000.5, BODY, passphrase, RANDOM)


@pytest.mark.parametrize("passphrase", ["", "pässwörd"])
def test_backup_round_trips(passphrase: str) -> None:
    whole = make_backup(passphrase)
    header, body = decode(whole, passphrase)
    assert (header.cluster_id, header.index, header.created_at, body) == ("c1", 42, 1000.5, BODY)
    assert parse_header(whole).sealed is bool(passphrase)
    assert (BODY in whole) is (not passphrase)


def test_backup_sealed_with_a_lower_scrypt_cost_still_opens() -> None:
    """The header records the key derivation parameters."""
    header = evolve(parse_header(make_backup("a")), n=1 << 15)
    head = BACKUP_MAGIC + json.dumps(asdict(header), sort_keys=True).encode() + b"\n"
    key = Scrypt(salt=bytes.fromhex(header.salt), length=32, n=1 << 15, r=8, p=1).derive(b"a")
    assert decode(head + AESGCM(key).encrypt(bytes.fromhex(header.nonce), BODY, head), "a") == (header, BODY)


def test_sealed_backup_needs_the_correct_passphrase() -> None:
    with pytest.raises(BackupError, match="is encrypted"):
        decode(make_backup("a"), "")
    with pytest.raises(BackupError, match="wrong"):
        decode(make_backup("a"), "b")


@pytest.mark.parametrize("passphrase", ["", "a"])
@settings(max_examples=examples(10), deadline=None)
@given(data=st.data())
def test_modified_or_truncated_backup_is_rejected(passphrase: str, data: st.DataObject) -> None:
    whole = make_backup(passphrase)
    if data.draw(st.booleans()):
        bad = whole[: data.draw(st.integers(0, len(whole) - 1))]
    else:
        start = 0 if passphrase else whole.index(BODY)  # an unsealed header is not protected
        at = data.draw(st.integers(start, len(whole) - 1))
        bad = whole[:at] + bytes((whole[at] ^ data.draw(st.integers(1, 255)),)) + whole[at + 1 :]
    with pytest.raises(BackupError):
        decode(bad, passphrase)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"", "not a swarm backup"),
        (b"PK\x03\x04", "not a swarm backup"),
        (BACKUP_MAGIC + b"{}\n", "format"),
        (BACKUP_MAGIC + b"[]\n", "corrupt"),
        (BACKUP_MAGIC + b'{"format": 2}\n', "format 2"),
    ],
)
def test_file_in_another_format_is_rejected_with_a_reason(data: bytes, words: str) -> None:
    with pytest.raises(BackupError, match=words):
        decode(data, "")
