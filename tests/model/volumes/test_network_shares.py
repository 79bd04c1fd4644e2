"""Tests for NFS and CIFS shares: the mount syntax, the options passed to the engine, and the volume that a node uses
for each share.
"""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common import parse
from swarm.model.features import Feature
from swarm.model.ids import FileNumber
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import ContainerSpec, FileReference, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.versions import compute_task_version
from swarm.model.volumes.mounts import find_local_volumes
from swarm.model.volumes.network_shares import (
    add_share_credentials,
    assign_share_names,
    find_share_secret,
    strip_credentials_option,
)

LOGIN = FileReference(FileKind.SECRET, "nas-login", FileNumber(1))


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("source=nas:/export/data", {"device": ":/export/data", "o": "addr=nas,nfsvers=4"}),
        ("source=nas:/", {"device": ":/", "o": "addr=nas,nfsvers=4"}),
        ("source=[fd00::1]:/data,options=vers=3", {"device": ":/data", "o": "addr=fd00::1,vers=3"}),
        (
            "source=10.0.0.9:/d,options=nfsvers=4.2,options=soft",
            {"device": ":/d", "o": "addr=10.0.0.9,nfsvers=4.2,soft"},
        ),
        ('source=nas:/d,"options=nfsvers=4.1,soft"', {"device": ":/d", "o": "addr=nas,nfsvers=4.1,soft"}),
        ("source=nas:/d,options=addr=10.0.0.9", {"device": ":/d", "o": "addr=10.0.0.9,nfsvers=4"}),
    ],
)
def test_nfs_mount_is_parsed_into_driver_options(text: str, options: dict[str, str]) -> None:
    assert parse.parse_mount(f"type=nfs,{text},target=/data,readonly") == Mount(
        "/data", read_only=True, driver_options={"type": "nfs", **options}
    )


def test_cifs_mount_takes_its_credentials_from_a_secret() -> None:
    mount = parse.parse_mount(r"type=cifs,source=\\nas\media,dst=/m,options=vers=3.0,secret=nas-login")
    wanted = {"type": "cifs", "device": "//nas/media", "o": "addr=nas,vers=3.0", "credentials": "nas-login"}
    assert mount == Mount("/m", driver_options=wanted)
    assert find_share_secret(mount, [LOGIN]) == LOGIN
    engine = add_share_credentials(mount.driver_options, "username=me\npassword=a,b =\n\n# no\n")
    assert engine == {**strip_credentials_option(wanted), "o": "addr=nas,vers=3.0,username=me,password=a,,b ="}
    assert compute_task_version(TaskSpec(ContainerSpec("a", mounts=(mount,)))) == Feature.VOLUME_AFFINITY


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("type=nfs,source=nas,target=/d", "'nas' is not an NFS export like nas:/export/data"),
        ("type=nfs,source=nas:/d", "has no target"),
        ("type=nfs,source=nas:/d,target=/d,secret=a", "NFS shares do not support credentials"),
        ("type=cifs,source=//nas,target=/d", "'//nas' is not a CIFS share like //nas/media"),
        ("type=cifs,source=//nas/m,target=/d,options=password=x", "store the password in a secret"),
        ("type=cifs,source=//nas/m,target=/d,options=PASS=x", "store the password in a secret"),
        ("type=nfs,source=nas:/d,target=/d,volume-driver=x", "unknown field 'volume-driver'"),
    ],
)
def test_invalid_share_is_rejected_with_a_reason(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        parse.parse_mount(text)


def test_service_without_the_credentials_secret_is_rejected() -> None:
    mount = parse.parse_mount("type=cifs,source=//nas/m,target=/m,secret=nas-login")
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx", mounts=(mount,))))
    assert [text for text in find_spec_problems(spec) if "--secret nas-login" in text]
    assert not list(find_spec_problems(evolve(spec, task=evolve(spec.task, files=(LOGIN,)))))


OPTIONS = st.dictionaries(st.sampled_from(["device", "o", "credentials"]), st.sampled_from(["a", "b", "nas-login"]))


@given(OPTIONS, OPTIONS, st.integers(1, 3), st.integers(1, 3))
def test_two_shares_have_one_volume_only_if_all_their_options_are_equal(
    one: dict[str, str], other: dict[str, str], version: int, later: int
) -> None:
    def name(options: dict[str, str], number: int) -> str:
        container = ContainerSpec("a", mounts=(Mount("/d", driver_options={"type": "nfs", **options}),))
        (mount,) = assign_share_names(container, [evolve(LOGIN, number=FileNumber(number))]).mounts
        return mount.source

    has_login = one.get("credentials") == "nas-login"
    assert (name(one, version) == name(other, later)) == (one == other and (version == later or not has_login))


def test_other_mounts_keep_their_names_and_a_share_binds_no_task_to_a_node() -> None:
    mounts = (
        Mount("/a"),
        Mount("/b", "b"),
        Mount("/c", "c", driver_options={"type": "nfs"}),
        Mount("/d", driver="nfs"),
    )
    container = ContainerSpec("a", mounts=mounts)
    assert assign_share_names(container, []) is container
    share = evolve(container, mounts=(parse.parse_mount("type=nfs,source=nas:/d,target=/d"),))
    assert find_local_volumes(ServiceSpec("web", TaskSpec(assign_share_names(share, [])))) == frozenset()
