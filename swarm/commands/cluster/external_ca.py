"""Reads `--cert` and `--external-ca`: a root certificate, and the servers that have its key."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import frozen

from swarm.commands.common.context import usage
from swarm.commands.common.input import read_at_most, why_unreadable

PEM_BYTES_MAX = 64 * 1024


@frozen
class _Typed:
    """One `--external-ca`."""

    url: str
    cacert: str = ""
    """File with the root certificate."""


def read_pem(flag: str, source: str) -> bytes:
    """The content of a file with a certificate or key. A file that cannot be used ends the command."""
    try:
        data = read_at_most(source, PEM_BYTES_MAX)
    except (OSError, ValueError) as error:
        usage(f"{flag} {source}: {why_unreadable(error)}")
    if not data.strip():
        usage(f"{flag} {source}: it is empty")
    return data


def urls_of(external: Sequence[str], root: bytes) -> tuple[str, ...]:
    """The servers' URLs. A `cacert` that is another certificate than `root` ends the command."""
    typed = [_typed(text) for text in external]
    for one in typed:
        if one.cacert and read_pem("--external-ca cacert", one.cacert).split() != root.split():
            usage("--external-ca: cacert is another certificate than --cert")
    return tuple([one.url for one in typed])


def read_outside_root(certificate: str | None, external: Sequence[str]) -> tuple[bytes, tuple[str, ...]]:
    """The root of a new cluster and the URLs of the servers that have its key; both empty if neither was typed."""
    if not external:
        if certificate is not None:
            usage("--cert goes with --external-ca, an authority that has the key")
        return b"", ()
    source = certificate or next((one.cacert for one in map(_typed, external) if one.cacert), "")
    if not source:
        usage("--external-ca needs --cert: the root certificate whose key the server has")
    if source == "-":
        usage("--cert -: name a file, since the node reads it at every start with these options")
    root = read_pem("--cert", source)
    return root, urls_of(external, root)


def with_absolute_cacert(text: str, absolute: Callable[[str], str]) -> str:
    """The same `--external-ca` for any working directory."""
    if _is_url(text):
        return text
    parts = [part.partition("=") for part in text.split(",")]
    return ",".join(f"{name}{sign}{absolute(value) if name == 'cacert' else value}" for name, sign, value in parts)


def _is_url(text: str) -> bool:
    return "=" not in text.partition("://")[0]


def _typed(text: str) -> _Typed:
    """What `protocol=cfssl,url=URL,cacert=FILE` or a plain URL says."""
    if _is_url(text):
        return _Typed(text)
    given: dict[str, str] = {}
    for part in text.split(","):
        name, sign, value = part.partition("=")
        if not sign or name not in ("protocol", "url", "cacert") or name in given:
            usage(f"--external-ca {text!r}: {part!r} is not one of protocol=cfssl, url=URL, cacert=FILE, each once")
        given[name] = value
    if given.get("protocol", "cfssl") != "cfssl":
        usage(f"--external-ca: protocol {given['protocol']!r} is not known: cfssl")
    if "url" not in given:
        usage(f"--external-ca {text!r}: url=URL is missing")
    return _Typed(given["url"], given.get("cacert", ""))
