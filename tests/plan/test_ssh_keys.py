"""Tests which public keys are accepted, whose keys the managers install, and which settings of sshd exclude them."""

import base64
import subprocess

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.errors import SwarmError
from swarm.model.ssh import Destination
from swarm.model.ssh_keys import compute_fingerprint, parse_ssh_key, parse_ssh_keys
from swarm.model.ssh_routes import SshRecord, SshRoute, list_manager_servers
from swarm.model.users import SshKey, User
from swarm.plan.access.ssh_keys import (
    KEYS_MAX,
    KEYS_PER_USER_MAX,
    add_ssh_keys,
    describe_key_changes,
    find_sshd_problem,
    list_accepted_keys,
)
from tests.ssh_keys import make_ssh_key

A, B = make_ssh_key(1), make_ssh_key(2)
ANNA = User("anna", ssh_keys=(SshKey(A, "laptop"),))


def generate_key(folder, *options):
    subprocess.run(["ssh-keygen", "-q", "-N", "", "-C", "anna's laptop", "-f", folder / "key", *options], check=True)
    return (folder / "key.pub").read_text()


@pytest.mark.needs("ssh-keygen")
@pytest.mark.parametrize("options", ["-t ed25519", "-t rsa -b 2048", "-t ecdsa -b 256", "-t ecdsa -b 521"])
def test_key_has_the_fingerprint_that_openssh_prints(tmp_path, options):
    (key,) = parse_ssh_keys(generate_key(tmp_path, *options.split()))
    printed = subprocess.check_output(["ssh-keygen", "-l", "-f", tmp_path / "key.pub"], text=True)
    assert (compute_fingerprint(key), key.comment) == (printed.split()[1], "anna's laptop")
    with pytest.raises(ValueError, match="private key") as caught:
        parse_ssh_keys(private := (tmp_path / "key").read_text())
    assert private.splitlines()[1] not in str(caught.value)


@pytest.mark.needs("ssh-keygen")
def test_short_rsa_key_is_refused(tmp_path):
    with pytest.raises(ValueError, match="2048 bits"):
        parse_ssh_keys(generate_key(tmp_path, "-t", "rsa", "-b", "1024"))


def test_security_key_is_accepted():
    key_type = "sk-ssh-ed25519@openssh.com"
    parts = (key_type.encode(), base64.b64decode(A.split()[1])[-32:], b"ssh:")
    text = f"{key_type} {base64.b64encode(b''.join(len(part).to_bytes(4) + part for part in parts)).decode()}"
    assert parse_ssh_key(text) == SshKey(text)


def test_file_may_have_several_keys_comments_and_windows_line_ends():
    assert parse_ssh_keys(f"# anna\r\n{A}\tone  two \r\n\r\n{B}") == (SshKey(A, "one two"), SshKey(B))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no public key"),
        (f'command="sh" {A}', "options"),
        (f"cert-authority {A}", "options"),
        (A[:-8], "damaged"),
        (A.replace("ssh-ed25519", "ssh-rsa"), "damaged"),
        (f'{A}"', "damaged"),
        ("ssh-ed25519", "damaged"),
        ("ssh-ed25519 é", "damaged"),
        (f"{A[:40]}\n{A[40:]}", "damaged"),
        ("ssh-rsa " + "A" * 2000, "more than"),
        ("---- BEGIN SSH2 PUBLIC KEY ----", "ssh-keygen -i"),
    ],
)
def test_anything_but_a_plain_key_is_refused(text, reason):
    with pytest.raises(ValueError, match=reason):
        parse_ssh_keys(text)


@given(st.text(), st.text())
def test_no_text_around_a_key_reaches_authorized_keys(before, after):
    try:
        user = add_ssh_keys([], User("anna"), [f"{before}{A}{after}"])
    except SwarmError:
        return
    assert list_accepted_keys([user]) == (A,) and user.ssh_keys[0].comment.isprintable()


def test_adding_a_key_again_only_changes_its_comment():
    assert add_ssh_keys([ANNA], ANNA, [f"{A} desk", B]).ssh_keys == (SshKey(A, "desk"), SshKey(B))


def test_number_of_keys_is_limited():
    keys = [make_ssh_key(number) for number in range(10, 10 + KEYS_PER_USER_MAX)]
    assert len(add_ssh_keys([], User("bob"), keys).ssh_keys) == KEYS_PER_USER_MAX
    with pytest.raises(SwarmError, match="a user can have at most"):
        add_ssh_keys([ANNA], ANNA, keys)
    others = [evolve(ANNA, name=f"u{number}") for number in range(KEYS_MAX)]
    with pytest.raises(SwarmError, match="all users together"):
        add_ssh_keys(others, User("bob"), [B])


def test_lost_and_shared_keys_are_named():
    bob = User("bob", ssh_keys=(SshKey(B),))
    lost, shared = describe_key_changes([ANNA, bob], evolve(ANNA, ssh_keys=bob.ssh_keys))
    assert compute_fingerprint(SshKey(A)) in lost and "laptop" in lost and shared.startswith("bob has")
    assert not list(describe_key_changes([ANNA, evolve(ANNA, name="twin")], ANNA))


@pytest.mark.parametrize(
    "settings",
    [
        "",
        "authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2\nforcecommand none\nauthenticationmethods any",
        "allowusers root\nallowusers swarm-*@192.0.2.0/24\nauthorizedkeysfile %h/.ssh/authorized_keys",
        "authenticationmethods password,publickey publickey\ndenyusers guest *@192.0.2.1",
    ],
)
def test_settings_that_admit_the_account_are_no_problem(settings):
    assert find_sshd_problem(settings, has_drop_ins=True) is None


@pytest.mark.parametrize(
    ("settings", "line"),
    [
        ("allowusers root\nallowusers deploy", "AllowUsers swarm-login"),
        ("denyusers guest swarm-*", "DenyUsers nobody"),
        ("denygroups swarm-login", "DenyGroups nogroup"),
        ("allowgroups sudo", "AllowGroups swarm-login"),
        ("authorizedkeysfile /etc/ssh/keys/%u", "AuthorizedKeysFile .ssh/authorized_keys"),
        ("authenticationmethods publickey,keyboard-interactive", "AuthenticationMethods publickey"),
        ("pubkeyauthentication no", "PubkeyAuthentication yes"),
        ("forcecommand /usr/bin/recorder --all", "ForceCommand none"),
    ],
)
def test_setting_that_excludes_the_account_has_a_remedy_for_it_alone(settings, line):
    assert f"'Match User swarm-login' '  {line}' " in find_sshd_problem(settings, has_drop_ins=True).remedy
    assert ">>/etc/ssh/sshd_config " in find_sshd_problem(settings, has_drop_ins=False).remedy


def test_invitation_names_the_managers_servers_and_private_addresses_only_if_it_must():
    one, two, worker, other = map(Destination, ("one", "two", "worker", "other"))
    managers = {"1": "10.0.0.1:4242", "2": "[fd00::2]:4242", "3": ""}
    record = SshRecord(tuple(map(SshRoute, (worker, other, two))), {"1": one, "2": two, "9": worker})
    assert list_manager_servers(record, managers) == [other, two, one]
    through_bastion = SshRecord((SshRoute(other, "10.0.0.1:4242"), SshRoute(one, "10.0.0.1:4300")), {"1": one})
    assert list_manager_servers(through_bastion, managers) == [one]
    assert list_manager_servers(SshRecord(), managers) == [Destination("10.0.0.1"), Destination("fd00::2")]
