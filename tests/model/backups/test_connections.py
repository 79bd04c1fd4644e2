"""Tests the validation of a backup target's address and credentials."""

from __future__ import annotations

import base64
from contextlib import suppress

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.backups import connections
from swarm.model.backups.targets import TargetConnection

KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "canary"}


def make_ssh_key(cipher: bytes) -> str:
    body = base64.b64encode(b"openssh-key-v1\0" + len(cipher).to_bytes(4) + cipher + b"canary" * 4).decode()
    return f"-----BEGIN OPENSSH PRIVATE KEY-----\n{body}\n-----END OPENSSH PRIVATE KEY-----\n"


S3 = TargetConnection("s3:https://s3.example/bucket", KEYS)
SFTP = TargetConnection("sftp:u@nas:/b", ssh_key=make_ssh_key(b"none"), known_hosts="nas ssh-ed25519 AAAA")


@pytest.mark.parametrize(
    "url",
    [
        "s3:https://s3.example/bucket",
        "s3:http://[fd00::1]:8333/bucket/a/b",
        "s3:s3.example/bucket",
        "sftp:backup@nas:/srv/b",
        "sftp:nas:relative",
        "sftp://backup@nas:2222//srv/b",
        "sftp://backup@[::1]:22//srv/b",
        "/mnt/my backups",
    ],
)
def test_valid_url_loses_only_its_trailing_slash(url):
    assert connections.normalize_url(f"{url}/") == url


@pytest.mark.parametrize(
    ("url", "error"),
    [
        ("s3:https://id:canary@s3.example/bucket", "credentials"),
        ("s3:https://s3.example/bucket?token=canary", "credentials"),
        ("s3://canary/prefix", "names the server first"),
        ("s3:https://canary.example", "has the form"),
        ("s3:https://canary.example/", "has the form"),
        ("sftp://u:canary@nas//b", "password"),
        ("sftp:u:canary@nas:/b", "password"),
        ("sftp:-oProxyCommand=canary:/b", "has the form"),
        ("sftp:-canary@nas:/b", "has the form"),
        ("rclone:canary:b", "must be s3:"),
        ("canary", "must be s3:"),
        ("//", "root directory"),
        ("/mnt/../canary", "may not contain"),
        ("/mnt/canary\n", "control character"),
        ("/canary" * 100, "more than"),
    ],
    ids=range(15),
)
def test_invalid_url_is_refused_without_being_quoted(url, error):
    with pytest.raises(ValueError, match=error) as refusal:
        connections.normalize_url(url)
    assert "canary" not in str(refusal.value)


@given(st.sampled_from(["s3:", "s3:https://", "sftp:", "sftp://", "/"]), st.text("ab:/@.-[]1", max_size=12))
def test_accepted_url_is_canonical_and_overlaps_its_subdirectories(prefix, rest):
    url = None
    with suppress(ValueError):
        url = connections.normalize_url(prefix + rest)
    if url is not None:
        assert connections.normalize_url(url) == url
        assert connections.is_overlapping(url, f"{url}/x")
        assert not connections.is_overlapping(f"{url}/x", f"{url}/xy")


@pytest.mark.parametrize(
    ("first", "second", "overlaps"),
    [
        ("s3:https://S3.example:443/b", "s3:s3.example/b/shop", True),
        ("s3:https://s3.example/b", "s3:https://s3.example:9000/b", False),
        ("sftp:a@nas:/srv", "sftp://b@nas:22//srv", True),
        ("sftp:a@nas:backups", "sftp:b@nas:backups", False),
        ("/mnt//b", "/mnt/b", True),
        ("/nas/b", "sftp:nas:/b", False),
    ],
)
def test_overlap_ignores_spelling(first, second, overlaps):
    assert connections.is_overlapping(first, second) is overlaps


def test_environment_file_accepts_shell_syntax_and_aliases():
    text = "# keys\n\nexport AWS_ACCESS_KEY_ID='a'\r\nAWS_SECRET_ACCESS_KEY = \"b=#\"\nAWS_REGION=eu\n"
    expected = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b=#", "AWS_DEFAULT_REGION": "eu"}
    assert connections.parse_environment(text) == expected


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("key # rotated in May", "key"),
        ("key\t# it's new", "key"),
        ('"key" # the "new" one', "key"),
        ("'key'# new", "key"),
        (" # to do", ""),
        ("#k#ey", "#k#ey"),
        ('"k # ey"', "k # ey"),
        ('"k"#ey"', 'k"#ey'),
        ('"$k\\ney"', "$k\\ney"),
        ('"key', '"key'),
    ],
)
def test_comment_after_value_is_dropped_and_the_rest_is_literal(text, value):
    assert connections.parse_environment(f"export\tAWS_SECRET_ACCESS_KEY={text}") == {"AWS_SECRET_ACCESS_KEY": value}


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("s3:https://shop.s3.eu-west-1.amazonaws.com/a/b", "s3:https://s3.eu-west-1.amazonaws.com/shop/a/b"),
        ("s3:my.shop.s3.amazonaws.com", "s3:s3.amazonaws.com/my.shop"),
        ("s3:https://shop.fra1.digitaloceanspaces.com/a", "s3:https://fra1.digitaloceanspaces.com/shop/a"),
        ("s3:https://shop.s3.us-west-004.backblazeb2.com", "s3:https://s3.us-west-004.backblazeb2.com/shop"),
        ("s3:https://s3.dualstack.eu-west-1.amazonaws.com/shop", ""),
        ("s3:https://bucket.vpce-1a2b.s3.eu-west-1.vpce.amazonaws.com/shop", ""),
        ("s3:https://fra1.digitaloceanspaces.com/shop", ""),
        ("s3:https://minio.s3.example.com/shop", ""),
        ("/mnt/shop.s3.amazonaws.com", ""),
    ],
)
def test_bucket_in_host_name_is_refused_with_the_right_url(url, expected):
    if not expected:
        connections.refuse_bucket_in_host(url)
        return
    with pytest.raises(ValueError, match=f"use {expected}$"):
        connections.refuse_bucket_in_host(url)
    connections.refuse_bucket_in_host(connections.normalize_url(expected))


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("canary", "line 2 is not NAME=VALUE"),
        ("canary+key==", "cannot set this variable"),
        ("RESTIC_PASSWORD_COMMAND=canary", "cannot set RESTIC_PASSWORD_COMMAND"),
    ],
)
def test_bad_line_is_reported_by_number(line, error):
    with pytest.raises(ValueError, match=error) as refusal:
        connections.parse_environment(f"\n{line}")
    assert "canary" not in str(refusal.value)


@pytest.mark.parametrize(
    ("connection", "error"),
    [
        (evolve(S3, url=f"{S3.url}/"), "slash"),
        (evolve(S3, environment={}), "needs --env-file"),
        (evolve(S3, url="s3:https://shop.s3.amazonaws.com"), "use s3:https://s3.amazonaws.com/shop"),
        (evolve(S3, environment={**S3.environment, "S3_BUCKET_LOOKUP": "canary"}), "must be auto, dns or path"),
        (evolve(S3, environment={**KEYS, "LD_PRELOAD": "canary"}), "cannot set LD_PRELOAD"),
        (evolve(S3, environment={**KEYS, "NO_PROXY": "canary\0"}), "printable"),
        (evolve(S3, ssh_key=SFTP.ssh_key), "only to SFTP"),
        (evolve(S3, ca_certificate="canary"), "not a certificate"),
        (evolve(S3, ca_certificate="canary" * 9000), "more than"),
        (evolve(SFTP, environment=KEYS), "only to S3"),
        (evolve(SFTP, ssh_key=""), "needs --ssh-key"),
        (evolve(SFTP, ssh_key="ssh-ed25519 canary"), "not a private key"),
        (evolve(SFTP, ssh_key=make_ssh_key(b"aes256-ctr")), "passphrase"),
        (evolve(SFTP, ssh_key="-----BEGIN ENCRYPTED PRIVATE KEY-----\ncanary"), "passphrase"),
        (evolve(SFTP, known_hosts="\n"), "ssh-keyscan"),
        (evolve(SFTP, known_hosts=SFTP.ssh_key), "may not contain a private key"),
    ],
    ids=range(16),
)
def test_invalid_connection_is_refused_without_quoting_a_value(connection, error):
    with pytest.raises(ValueError, match=error) as refusal:
        connections.check_connection(connection)
    assert "canary" not in str(refusal.value)


@pytest.mark.parametrize("connection", [S3, SFTP, TargetConnection("/mnt/b", {"RESTIC_COMPRESSION": "max"})])
def test_complete_connection_is_accepted(connection):
    connections.check_connection(connection)


@pytest.mark.parametrize("password", ["short", "x" * 513, " leading space", "two\nlong lines"], ids=range(4))
def test_unusable_password_is_refused(password):
    with pytest.raises(ValueError, match="the password must"):
        connections.check_password(password)
