"""Image references, as `--image` takes them: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`, or an image's id.

The grammar is that of registries and engines (the "distribution" reference grammar). References are checked when a
service is written, so that the author learns of a mistake, and not every node that would pull the image.
"""

from __future__ import annotations

import re

from swarm.model.text.quote import quoted

NAME_LENGTH_MAX = 255
"""Characters of host and path together; the limit of registries."""

DIGEST_LENGTH_SHORT = 19
"""`sha256:` and twelve digits."""

KEPT_HOST = "swarm.invalid"
"""Begins the names that nodes give to images which came from other nodes. No registry can have it (RFC 2606)."""
KEPT_DIGITS = 12
"""Digits of the digest in such a name."""

_HOST_LABEL = r"[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_HOST = re.compile(rf"(?:{_HOST_LABEL}(?:\.{_HOST_LABEL})*|\[[0-9a-fA-F:]+\])(?::[0-9]+)?\Z")
_PART = re.compile(r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*\Z")
_TAG = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,127}\Z")
_DIGEST = re.compile(r"(?:sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128})\Z")
"""Algorithms that engines can check. Only lower-case digits are valid."""
_HUB = re.compile(r"\A(?:(?:index\.)?docker\.io/)?(?:library/)?")
"""What Docker's client leaves out of the names of Docker Hub's images."""
_ID = re.compile(r"(?:sha256:)?[0-9a-f]{64}\Z")


def image_problem(image: str) -> str | None:
    """What is wrong with an image reference, with an example; None for a valid one."""
    why = _why(image)
    return (
        None
        if why is None
        else f"image {quoted(image)} is not an image reference: {why}; write NAME[:TAG], as in nginx:1.27"
    )


def names_one_image(image: str) -> bool:
    """Whether a valid reference always means the same image: it has a digest, or is an id."""
    return "@" in image or _ID.match(image) is not None


def with_tag(image: str) -> str:
    """A valid reference without a digest, with its tag or the implied one."""
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def familiar_name(image: str) -> str:
    """The reference as Docker's client shows it, with a tag or digest: `nginx:latest` for `docker.io/library/nginx`."""
    name, at, digest = _HUB.sub("", image).partition("@")
    return name + at + digest if at else with_tag(name)


def image_name(image: str) -> str:
    """The name to show for an image: its reference without the digest, unless it has no tag."""
    name, _, _ = image.partition("@")
    return name if ":" in name.rpartition("/")[2] else image


def registry_of(image: str) -> str:
    """The HOST[:PORT] of a valid reference's registry. Empty for the engine's default, Docker Hub."""
    first, slash, _ = image.partition("/")
    return first if slash and _is_host(first) else ""


def kept_name(image: str) -> str:
    """The name that never moves of an image with a digest: `swarm.invalid/app:a24f78d5b400`."""
    name, _, digest = image.partition("@")
    repository = with_tag(name).rpartition(":")[0]
    return f"{KEPT_HOST}/{repository.rpartition('/')[2]}:{digest.partition(':')[2][:KEPT_DIGITS]}"


def short_image(image: str) -> str:
    """A reference with its digest shortened to the part that identifies it."""
    name, at, digest = image.partition("@")
    return name + at + digest[:DIGEST_LENGTH_SHORT]


def _why(image: str) -> str | None:
    if _ID.match(image):
        return None
    if not image:
        return "it is empty"
    if any(character.isspace() for character in image):
        return "there is a blank in it"
    if "://" in image:
        return f"it begins with {image.partition('://')[0]}://, as an address does"
    rest, at, digest = image.partition("@")
    if at and not _DIGEST.match(digest):
        return f"{quoted(digest)} is not a digest (sha256: and 64 hexadecimal digits, in small letters)"
    name, colon, tag = rest.rpartition(":")
    if not colon or "/" in tag:  # the colon of a port
        name = rest
    elif not _TAG.match(tag):
        return (
            f"{quoted(tag)} is not a tag (letters, digits, '_', '.', '-'; at most 128)"
            if tag
            else "no tag follows the colon"
        )
    return _why_not_name(name)


def _why_not_name(name: str) -> str | None:
    if len(name) > NAME_LENGTH_MAX:
        return f"its name has {len(name)} characters; {NAME_LENGTH_MAX} are allowed"
    first, slash, others = name.partition("/")
    has_host = bool(slash) and _is_host(first)
    if has_host and not _HOST.match(first):
        return f"{quoted(first)} is not a registry's HOST[:PORT]"
    for part in (others if has_host else name).split("/"):
        if not part:
            return "a part of its name is empty"
        if part != part.lower():
            return f"{quoted(part)} has upper-case letters; the name of an image has none"
        if not _PART.match(part):
            return f"{quoted(part)} is not allowed (small letters, digits, and single '.', '_', '-' between them)"
    return None


def _is_host(first: str) -> bool:
    """Whether the part before the first slash is a registry rather than part of the path."""
    return first == "localhost" or any(mark in first for mark in ".:") or first != first.lower()
