"""Parses and validates image references as `--image` accepts them: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`, or an image ID.

The grammar is the "distribution" reference grammar that registries and engines use. References are validated when a
service is written, so that the author sees the mistake instead of every node failing to pull the image.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarm.model.specs import ImagePlatforms, Platform
from swarm.model.text.quote import quote_input

NAME_LENGTH_MAX = 255
"""The maximum combined length of host and path that registries accept."""

NO_SPACE_HINT = (
    "an admin can delete unused images with `swarm image prune`, and those of old releases with "
    "`swarm image prune --keep 1`"
)
"""The remedy for an image that does not fit on a node."""
SHORT_DIGEST_LENGTH = 19
"""The length of an abbreviated digest: `sha256:` and twelve hex digits."""

PINNED_IMAGE_HOST = "swarm.invalid"
"""The placeholder registry host in the local names of images that were received from other nodes. The `.invalid` domain
is reserved and never resolves (RFC 2606).
"""
PINNED_TAG_DIGITS = 12
"""The number of digest digits in the tag of a pinned image name."""

UPLOAD_CHUNK_BYTES_MAX = 1024 * 1024
"""The maximum uncompressed size of one chunk of an uploaded layer. A daemon relays a chunk in a few milliseconds."""

_IMPORTED_TAG_PREFIX = "swarm-import."
_TAG_LENGTH_MAX = 128
_HOST_LABEL_PATTERN = r"[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_HOST_PATTERN = re.compile(rf"(?:{_HOST_LABEL_PATTERN}(?:\.{_HOST_LABEL_PATTERN})*|\[[0-9a-fA-F:]+\])(?::[0-9]+)?\Z")
_PATH_COMPONENT_PATTERN = re.compile(r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*\Z")
_TAG_PATTERN = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,127}\Z")
_DIGEST_PATTERN = re.compile(r"(?:sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128})\Z")
"""The pattern of a digest whose algorithm engines can verify. Only lowercase hex digits are valid."""
_HUB_PREFIX_PATTERN = re.compile(r"\A(?:(?:index\.)?docker\.io/)?(?:library/)?")
"""The prefix that the Docker client omits from the names of Docker Hub images."""
_REGISTRY_PORT_PATTERN = re.compile(r":[0-9]+(?=/)")
_IMAGE_ID_PATTERN = re.compile(r"(?:sha256:)?[0-9a-f]{64}\Z")


def find_image_problem(image: str) -> str | None:
    """Return an error message with an example if the image reference is invalid, or None if it is valid."""
    reason = _find_reference_syntax_error(image)
    return (
        None
        if reason is None
        else f"image {quote_input(image)} is not an image reference: {reason}; write NAME[:TAG], as in nginx:1.27"
    )


def is_immutable_reference(image: str) -> bool:
    """Return True if a valid reference always identifies the same image, because it has a digest or is an image ID."""
    return "@" in image or _IMAGE_ID_PATTERN.match(image) is not None


def add_default_tag(image: str) -> str:
    """Append `:latest` to a valid reference without a digest, unless it already has a tag."""
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def to_familiar_name(image: str) -> str:
    """Return the reference as the Docker client shows it, with a tag or digest: `nginx:latest` for
    `docker.io/library/nginx`.
    """
    name, at, digest = _HUB_PREFIX_PATTERN.sub("", image).partition("@")
    return name + at + digest if at else add_default_tag(name)


def format_image_name(image: str) -> str:
    """Return the display name of an image: its reference without the digest, or the full reference if it has no tag."""
    name, _, _ = image.partition("@")
    return name if ":" in name.rpartition("/")[2] else image


def has_same_tag(first: str, second: str) -> bool:
    """Return True if two references have the same name and tag, whatever their digests."""
    return to_familiar_name(format_image_name(first)) == to_familiar_name(format_image_name(second))


def get_registry_host(image: str) -> str:
    """Return the HOST[:PORT] of a valid reference's registry, or an empty string for the default, Docker Hub."""
    first, slash, _ = image.partition("/")
    return first if slash and _is_registry_host(first) else ""


def make_pinned_name(image: str) -> str:
    """Return the permanent local name of an image that has a digest, such as `swarm.invalid/app:a24f78d5b400`."""
    name, _, digest = image.partition("@")
    repository = add_default_tag(name).rpartition(":")[0]
    return f"{PINNED_IMAGE_HOST}/{repository.rpartition('/')[2]}:{digest.partition(':')[2][:PINNED_TAG_DIGITS]}"


def make_imported_name(image: str) -> str:
    """Return the name under which an import shares its copy of a registry's image, such as `db:swarm-import.17`.

    Under the registry's own tag, the copy would stand in for that tag in other deploys.
    """
    repository, _, tag = add_default_tag(image).rpartition(":")
    return f"{repository}:{(_IMPORTED_TAG_PREFIX + tag)[:_TAG_LENGTH_MAX]}"


def is_imported_name(name: str) -> bool:
    """Return whether the name comes from `make_imported_name`."""
    return name.rpartition(":")[2].startswith(_IMPORTED_TAG_PREFIX)


def abbreviate_image(image: str) -> str:
    """Return the reference with its digest abbreviated."""
    name, at, digest = image.partition("@")
    return name + at + digest[:SHORT_DIGEST_LENGTH]


def parse_registry_image(answer: Mapping[str, Any]) -> ImagePlatforms:
    """Return the digest and platforms in an engine's answer to `GET /distribution/NAME/json`."""
    listed = (
        Platform(str(item.get("architecture") or ""), str(item.get("os") or ""))
        for item in answer.get("Platforms") or ()
    )
    # Attestations are listed as `unknown/unknown`. Variants of an architecture, such as arm/v6 and arm/v7, become one.
    platforms = tuple(dict.fromkeys(platform for platform in listed if platform.architecture != "unknown"))
    # An index entry without a platform may run anywhere.
    is_complete = all(platform.architecture and platform.os for platform in platforms)
    return ImagePlatforms(str(answer["Descriptor"]["digest"]), platforms if is_complete else ())


def list_registry_digests(description: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the digests under which an engine has pulled or pushed an image, given the image's inspect result."""
    return tuple([str(reference).rpartition("@")[2] for reference in description.get("RepoDigests") or ()])


def is_locally_built(name: str, description: Mapping[str, Any]) -> bool | None:
    """Return whether `name` refers to an image that was built, loaded or tagged in an engine, given the engine's inspect
    result for that name. Return None if the engine does not say.

    A name belongs to a registry only if the engine has pulled the image from, or pushed it to, that very repository.
    Other repositories prove nothing about who owns the name. They include the loopback registry through which nodes
    share images, and the source of an image that was renamed with `docker tag`.
    """
    repository = get_repository(name)
    if identity := description.get("Identity"):
        # Engine 29.2 or later with the containerd store. `Pull` also lists the repositories that were pushed to.
        sources = {get_repository(str(source.get("Repository"))) for source in identity.get("Pull") or ()}
        # containerd records a registry without its port.
        if identity.get("Build") or get_repository(_REGISTRY_PORT_PATTERN.sub("", repository)) not in sources:
            return True
        # BuildKit also lists the name of a local image that it has used in `FROM`, as if it had pulled it. That must
        # not hand the name to a stranger on Docker Hub. A registry that the name spells out is the user's own choice.
        return False if get_registry_host(repository) else None
    references = [str(item) for item in description.get("RepoDigests") or () if get_repository(item) == repository]
    if not references:
        return True
    # With the containerd store, every name has a digest, even that of a built image. The digest equals the image's ID.
    return None if any(reference.endswith(f"@{description['Id']}") for reference in references) else False


def get_repository(image: str) -> str:
    """Return a reference without its tag and digest, as the Docker client shows it."""
    return to_familiar_name(image.partition("@")[0]).rpartition(":")[0]


def _find_reference_syntax_error(image: str) -> str | None:
    if _IMAGE_ID_PATTERN.match(image):
        return None
    if not image:
        return "the reference is empty"
    if any(character.isspace() for character in image):
        return "the reference contains whitespace"
    if "://" in image:
        return f"the reference begins with {image.partition('://')[0]}://, like a URL"
    rest, at, digest = image.partition("@")
    if at and not _DIGEST_PATTERN.match(digest):
        return f"{quote_input(digest)} is not a digest (sha256: and 64 lowercase hexadecimal digits)"
    name, colon, tag = rest.rpartition(":")
    if not colon or "/" in tag:  # no tag; a colon before a slash belongs to the registry's port
        name = rest
    elif not _TAG_PATTERN.match(tag):
        return (
            f"{quote_input(tag)} is not a tag (letters, digits, '_', '.', '-'; at most 128)"
            if tag
            else "no tag follows the colon"
        )
    return _find_name_error(name)


def _find_name_error(name: str) -> str | None:
    if len(name) > NAME_LENGTH_MAX:
        return f"the name has {len(name)} characters; the maximum is {NAME_LENGTH_MAX}"
    first, slash, others = name.partition("/")
    has_host = bool(slash) and _is_registry_host(first)
    if has_host and not _HOST_PATTERN.match(first):
        return f"{quote_input(first)} is not a valid registry address (HOST[:PORT])"
    for part in (others if has_host else name).split("/"):
        if not part:
            return "the name has an empty path component"
        if part != part.lower():
            return f"{quote_input(part)} has upper-case letters; image names must be lowercase"
        if not _PATH_COMPONENT_PATTERN.match(part):
            return (
                f"{quote_input(part)} is not allowed (use lowercase letters and digits, separated by a single '.', '_' "
                "or '-')"
            )
    return None


def _is_registry_host(first_component: str) -> bool:
    """Return True if the component before the first slash is a registry host rather than part of the path."""
    return (
        first_component == "localhost"
        or any(mark in first_component for mark in ".:")
        or first_component != first_component.lower()
    )


def is_no_space_error(text: str) -> bool:
    """Return True if an error of the Docker Engine reports a full disk."""
    return "no space left on device" in text.lower()
