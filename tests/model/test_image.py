"""Tests for validating image references, and for the errors that invalid ones produce."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.image import (
    abbreviate_image,
    add_default_tag,
    find_image_problem,
    format_image_name,
    get_registry_host,
    is_immutable_reference,
    is_locally_built,
    to_familiar_name,
)

HEX = "0123456789abcdef" * 4


@pytest.mark.parametrize(
    "image",
    [
        "nginx",
        "nginx:1.27",
        "library/nginx:1.27-alpine",
        "quay.io/org/team/app:v1",
        "localhost/app",
        "localhost:5000/app",
        "registry.example.com:5000/a/b:T_1",
        "[::1]:5000/app:1",
        "127.0.0.1:5000/app",
        f"app@sha256:{HEX}",
        f"app:1@sha256:{HEX}",
        f"sha256:{HEX}",
        HEX,
        "a__b/c--d/e.f",
        "UPPER.example.com/app",
        "swarm-test-busybox:latest",
    ],
)
def test_valid_reference_is_accepted(image: str) -> None:
    assert find_image_problem(image) is None


@pytest.mark.parametrize(
    ("image", "words"),
    [
        ("", "empty"),
        (" nginx", "whitespace"),
        ("nginx 1", "whitespace"),
        ("nginx\n", "whitespace"),
        ("Nginx", "upper-case"),
        ("library/Nginx:1", "upper-case"),
        ("nginx:", "no tag"),
        ("nginx:a:b", "'nginx:a'"),
        ("nginx:-x", "not a tag"),
        ("nginx:" + "x" * 129, "not a tag"),
        ("nginx@sha256:12", "not a digest"),
        ("nginx@", "not a digest"),
        ("https://example.com/nginx", "https://"),
        ("a//b", "empty"),
        ("/nginx", "empty"),
        ("nginx/", "empty"),
        ("a___b", "not allowed"),
        ("a..b", "not allowed"),
        ("-a", "not allowed"),
        ("$(id)", "not allowed"),
        ("{{.Node.Hostname}}", "upper-case"),
        ("a_b.c:5000/x", "HOST"),
        ("x" * 256, "255"),
    ],
)
def test_invalid_reference_is_rejected_with_a_reason(image: str, words: str) -> None:
    problem = find_image_problem(image)
    assert problem is not None
    assert words in problem and "nginx:1.27" in problem


@pytest.mark.parametrize(
    ("image", "tagged", "called", "short"),
    [
        ("nginx", "nginx:latest", "nginx", "nginx"),
        ("localhost:5000/app", "localhost:5000/app:latest", "localhost:5000/app", "localhost:5000/app"),
        ("app:1", "app:1", "app:1", "app:1"),
        (f"app:1@sha256:{HEX}", None, "app:1", "app:1@sha256:0123456789ab"),
        (f"app@sha256:{HEX}", None, f"app@sha256:{HEX}", "app@sha256:0123456789ab"),
        (f"h:1/app@sha256:{HEX}", None, f"h:1/app@sha256:{HEX}", "h:1/app@sha256:0123456789ab"),
        (f"sha256:{HEX}", None, f"sha256:{HEX}", f"sha256:{HEX}"),
        (HEX, None, HEX, HEX),
    ],
)
def test_reference_default_tag_name_and_short_form(image: str, tagged: str | None, called: str, short: str) -> None:
    assert is_immutable_reference(image) is (tagged is None)
    assert tagged is None or add_default_tag(image) == tagged
    assert (format_image_name(image), abbreviate_image(image)) == (called, short)


@given(st.text(max_size=40))
def test_any_text_can_be_validated_and_accepted_text_is_printable(text: str) -> None:
    if find_image_problem(text) is None:
        assert text.isascii() and text.isprintable() and " " not in text


@pytest.mark.parametrize(
    ("image", "registry"),
    [
        ("nginx:1.27", ""),
        ("library/nginx", ""),
        ("quay.io/org/app:v1", "quay.io"),
        ("localhost/app", "localhost"),
        ("[::1]:5000/app", "[::1]:5000"),
    ],
)
def test_registry_is_extracted_from_a_reference(image: str, registry: str) -> None:
    assert get_registry_host(image) == registry


@pytest.mark.parametrize(
    ("image", "name"),
    [
        ("nginx", "nginx:latest"),
        ("docker.io/library/nginx:1", "nginx:1"),
        ("index.docker.io/org/app", "org/app:latest"),
        ("library/nginx@sha256:" + "a" * 64, "nginx@sha256:" + "a" * 64),
        ("registry:5000/library/nginx", "registry:5000/library/nginx:latest"),
    ],
)
def test_one_image_has_one_familiar_name(image: str, name: str) -> None:
    assert to_familiar_name(image) == to_familiar_name(name) == name


@pytest.mark.parametrize(
    ("name", "pulled_from", "expected"),
    [
        ("shop/api", ["127.0.0.1/images"], True),  # loaded and then shared, or fetched from another node
        ("shop/api:2", ["docker.io/library/nginx"], True),  # renamed with `docker tag`
        ("shop/api", ["127.0.0.1/images", "docker.io/shop/api"], None),  # pulled, or the base of a build
        ("nginx:1.27", ["docker.io/library/nginx"], None),
        ("localhost:5000/api:2", ["localhost/api"], False),
        ("registry:5000/api", ["docker.io/registry/api"], False),  # without its port, the host looks like a user name
    ],
)
def test_identity_counts_only_the_repository_of_the_name(
    name: str, pulled_from: list[str], expected: bool | None
) -> None:
    identity = {"Pull": [{"Repository": repository} for repository in pulled_from]}
    description = {"Id": f"sha256:{HEX}", "RepoDigests": [f"{name}@sha256:{HEX}"], "Identity": identity}
    assert is_locally_built(name, description) is expected
    assert is_locally_built(name, description | {"Identity": {**identity, "Build": [{"Ref": "x"}]}}) is True


@pytest.mark.parametrize(
    ("references", "expected"),
    [
        ([], True),
        (["nginx@sha256:manifest"], True),  # renamed with `docker tag`
        (["127.0.0.1:4244/images@sha256:manifest"], True),  # being shared right now
        (["localhost/shop/api@sha256:manifest"], True),  # built by Podman
        (["nginx@sha256:manifest", "shop/api@sha256:other"], False),
        (["docker.io/shop/api@sha256:manifest"], False),  # pulled by Podman
        (["shop/api@sha256:id"], None),  # the containerd store, whatever the origin
    ],
)
def test_digests_count_only_for_the_repository_of_the_name(references: list[str], expected: bool | None) -> None:
    assert is_locally_built("shop/api:2", {"Id": "sha256:id", "RepoDigests": references}) is expected
