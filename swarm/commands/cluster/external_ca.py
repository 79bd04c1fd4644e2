"""Parses `--cert` and `--external-ca`: a root certificate, and the external CA servers that hold its key."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm.classes import frozen
from swarm.commands.common.context import exit_with_usage_error
from swarm.commands.common.input import describe_read_error, read_at_most

PEM_BYTES_MAX = 64 * 1024


@frozen
class _ExternalCaFlag:
    """The parsed value of one `--external-ca` flag."""

    url: str
    cacert: str = ""
    """The path of the root certificate file."""


def read_pem(flag: str, source: str) -> bytes:
    """Read a certificate or key file. Exit with a usage error if it is unreadable or empty."""
    try:
        data = read_at_most(source, PEM_BYTES_MAX)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"{flag} {source}: {describe_read_error(error)}")
    if not data.strip():
        exit_with_usage_error(f"{flag} {source}: the file is empty")
    return data


def parse_external_ca_urls(external_cas: Sequence[str], root: bytes) -> tuple[str, ...]:
    """Return the external CAs' URLs. Exit with a usage error if a `cacert` differs from `root`."""
    typed = [_parse_flag(text) for text in external_cas]
    for flag in typed:
        if flag.cacert and read_pem("--external-ca cacert", flag.cacert).split() != root.split():
            exit_with_usage_error("--external-ca: cacert must be the same certificate as --cert")
    return tuple([flag.url for flag in typed])


def read_external_ca(certificate: str | None, external_cas: Sequence[str]) -> tuple[bytes, tuple[str, ...]]:
    """Return a new cluster's root certificate and the URLs of its external CAs. Both are empty if neither flag was given."""
    if not external_cas:
        if certificate is not None:
            exit_with_usage_error("--cert requires --external-ca, a CA that holds the key")
        return b"", ()
    source = certificate or next((flag.cacert for flag in map(_parse_flag, external_cas) if flag.cacert), "")
    if not source:
        exit_with_usage_error(
            "--external-ca requires --cert, the root certificate whose private key the external CA holds"
        )
    if source == "-":
        exit_with_usage_error(
            "--cert cannot be read from standard input: specify a file, because the node rereads the certificate "
            "whenever it starts with these options"
        )
    root = read_pem("--cert", source)
    return root, parse_external_ca_urls(external_cas, root)


def make_cacert_absolute(text: str, make_absolute: Callable[[str], str]) -> str:
    """Return an `--external-ca` value with its `cacert` path made absolute."""
    if _is_url(text):
        return text
    parts = [part.partition("=") for part in text.split(",")]
    return ",".join(f"{name}{sign}{make_absolute(value) if name == 'cacert' else value}" for name, sign, value in parts)


def _is_url(text: str) -> bool:
    return "=" not in text.partition("://")[0]


def _parse_flag(text: str) -> _ExternalCaFlag:
    """Parse `protocol=cfssl,url=URL,cacert=FILE` or a plain URL."""
    if _is_url(text):
        return _ExternalCaFlag(text)
    given: dict[str, str] = {}
    for part in text.split(","):
        name, sign, value = part.partition("=")
        if not sign or name not in ("protocol", "url", "cacert") or name in given:
            exit_with_usage_error(
                f"--external-ca {text!r}: {part!r} is an unknown or repeated field; the valid fields are "
                "protocol=cfssl, url=URL and cacert=FILE"
            )
        given[name] = value
    if given.get("protocol", "cfssl") != "cfssl":
        exit_with_usage_error(f"--external-ca: protocol {given['protocol']!r} is not supported: use cfssl")
    if "url" not in given:
        exit_with_usage_error(f"--external-ca {text!r}: url=URL is missing")
    return _ExternalCaFlag(given["url"], given.get("cacert", ""))
