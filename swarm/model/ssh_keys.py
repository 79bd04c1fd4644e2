"""Parses OpenSSH public keys, as in `id_ed25519.pub`. Pure.

A key ends up in an `authorized_keys` file, where a line can also carry options. So only the type and the re-encoded key
are ever written there, and never the user's own text.
"""

from __future__ import annotations

import base64
import hashlib
import re

from swarm.model.users import SshKey

KEY_TYPES = (
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)
KEY_LENGTH_MAX = 1_500
"""The maximum length of a key in Base64. An RSA key of 8,192 bits has 1,392 characters."""
RSA_BITS_MIN = 2_048
COMMENT_LENGTH_MAX = 100
_NEW_KEY_ADVICE = "create one with `ssh-keygen -t ed25519`"


def parse_ssh_keys(text: str) -> tuple[SshKey, ...]:
    """Parse one key on each line, apart from blank lines and comments. Raises `ValueError`, which never quotes the text."""
    if re.search("PRIVATE KEY-----|PuTTY-User-Key-File", text):
        raise ValueError(
            "this is a private key, which must stay on its owner's machine; use the file that ends in .pub"
        )
    if re.search("BEGIN (SSH2 )?PUBLIC KEY", text):
        raise ValueError("this key is not in OpenSSH's format; convert it with `ssh-keygen -i -f FILE`")
    lines = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    if not lines:
        raise ValueError("there is no public key in it")
    return tuple(map(parse_ssh_key, lines))


def parse_ssh_key(line: str) -> SshKey:
    """Parse `TYPE BASE64 [COMMENT]`. Raises `ValueError`."""
    from cryptography.exceptions import UnsupportedAlgorithm  # few commands need this library
    from cryptography.hazmat.primitives.serialization import load_ssh_public_key

    key_type, encoded, *comment = (*line.split(), "", "")
    if key_type not in KEY_TYPES:
        raise ValueError(
            "each line must be a public key that begins with its type, such as ssh-ed25519 or ssh-rsa; options, "
            "certificates and DSA keys are not supported"
        )
    if len(encoded) > KEY_LENGTH_MAX:
        raise ValueError(f"the key has more than {KEY_LENGTH_MAX} characters; {_NEW_KEY_ADVICE}")
    try:
        text = f"{key_type} {base64.b64encode(base64.b64decode(encoded, validate=True)).decode()}"
        key = load_ssh_public_key(text.encode())
    except (ValueError, UnsupportedAlgorithm, NotImplementedError):
        raise ValueError("the key is damaged or incomplete; copy it again, as one line") from None
    if key_type == "ssh-rsa" and getattr(key, "key_size", 0) < RSA_BITS_MIN:
        raise ValueError(f"an RSA key needs at least {RSA_BITS_MIN} bits; {_NEW_KEY_ADVICE}")
    return SshKey(text, "".join(filter(str.isprintable, " ".join(comment))).strip()[:COMMENT_LENGTH_MAX])


def compute_fingerprint(key: SshKey) -> str:
    """Return the fingerprint that `ssh-keygen -l` prints and sshd logs."""
    digest = hashlib.sha256(base64.b64decode(key.text.partition(" ")[2])).digest()
    return f"SHA256:{base64.b64encode(digest).decode().rstrip('=')}"
