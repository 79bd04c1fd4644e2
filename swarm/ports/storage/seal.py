"""Encrypts stored records with AES-256-GCM. Each record is bound to its location, so corruption and misplacement are
detected.

A sealed record consists of

    format byte, salt (16 bytes), counter (8 bytes), ciphertext with its tag

A record's key is derived from the data key and the salt with HKDF-SHA256. A new salt is generated each time the store
is opened, and the counter serves as the nonce. No nonce is therefore used twice with the same key, however many records
there are, even if a record that never became durable is rewritten after a crash. The record's location (its table and
row) is the associated data: it is not stored, and a record that was moved cannot be decrypted.

During a data key rotation, records exist for both keys. The right key for a salt is found by trial decryption.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

RECORD_FORMAT_VERSION = 1
SALT_BYTES = 16
COUNTER_BYTES = 8
NONCE_BYTES = 12
TAG_BYTES = 16
ENCRYPTION_OVERHEAD_BYTES = 1 + SALT_BYTES + COUNTER_BYTES + TAG_BYTES
DATA_KEY_BYTES = 32


class DecryptionError(Exception):
    """A record cannot be decrypted: it was modified, moved, or encrypted with another key."""


class Sealer:
    """A cipher that encrypts records with one data key, and can also decrypt records that were encrypted with
    `older_keys`. `salt` must be 16 random bytes unique to this object.
    """

    def __init__(self, data_key: bytes, salt: bytes, older_keys: Sequence[bytes] = ()) -> None:
        if {len(data_key), *map(len, older_keys)} != {DATA_KEY_BYTES} or len(salt) != SALT_BYTES:
            raise ValueError(
                f"a data key must be {DATA_KEY_BYTES} bytes long and a salt must be {SALT_BYTES} bytes long"
            )
        self._data_keys = (data_key, *older_keys)
        self._salt = salt
        self._counter = 0
        self._cipher = _derive_cipher(data_key, salt)
        self._ciphers = {salt: self._cipher}
        """The ciphers, keyed by salt. Each opening of the store uses a new salt, so there is a cipher for each earlier
        opening whose records still exist.
        """

    def seal(self, plaintext: bytes, location: bytes) -> bytes:
        """Encrypt a record so that it can be decrypted only for the same `location`."""
        self._counter += 1
        counter = self._counter.to_bytes(COUNTER_BYTES, "big")
        sealed = self._cipher.encrypt(counter.rjust(NONCE_BYTES, b"\0"), plaintext, location)
        return b"".join((bytes((RECORD_FORMAT_VERSION,)), self._salt, counter, sealed))

    def open(self, record: object, location: bytes) -> bytes:
        """Decrypt a record that was sealed for `location`. Raises `DecryptionError` if that fails."""
        if (
            not isinstance(record, bytes)
            or len(record) < ENCRYPTION_OVERHEAD_BYTES
            or record[0] != RECORD_FORMAT_VERSION
        ):
            raise DecryptionError("the data is not an encrypted record")
        salt = record[1 : 1 + SALT_BYTES]
        nonce = record[1 + SALT_BYTES : 1 + SALT_BYTES + COUNTER_BYTES].rjust(NONCE_BYTES, b"\0")
        sealed = record[1 + SALT_BYTES + COUNTER_BYTES :]
        for cipher in self._get_candidate_ciphers(salt):
            try:
                plain = cipher.decrypt(nonce, sealed, location)
            except InvalidTag:
                continue
            self._ciphers[salt] = cipher
            return plain
        raise DecryptionError("the record failed authentication")

    def rotate_key(self, data_key: bytes, salt: bytes) -> Sealer:
        """Return a sealer that encrypts with a new key, and can still decrypt everything that this one can."""
        return Sealer(data_key, salt, [key for key in self._data_keys if key != data_key])

    def _get_candidate_ciphers(self, salt: bytes) -> Iterable[AESGCM]:
        """Return the ciphers to try for this salt: the cipher that is already known to work, or otherwise a candidate
        cipher for each data key.
        """
        cipher = self._ciphers.get(salt)
        return [cipher] if cipher is not None else (_derive_cipher(key, salt) for key in self._data_keys)


def _derive_cipher(data_key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(HKDF(SHA256(), DATA_KEY_BYTES, salt, b"swarm sealed record").derive(data_key))
