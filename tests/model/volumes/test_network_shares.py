"""Directories of file servers: how they are typed, what the engine gets, and which volume a node uses for them."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common import parse
from swarm.model.ids import FileNumber
from swarm.model.rules.validate import problems
from swarm.model.specs import ContainerSpec, FileUse, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.versions import VOLUME_HOMES, task_version
from swarm.model.volumes.mounts import local_volumes
from swarm.model.volumes.network_shares import login_of, named_shares, with_login, without_login

LOGIN = FileUse(FileKind.SECRET, "nas-login", FileNumber(1))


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
def test_a_directory_of_an_nfs_server(text: str, options: dict[str, str]) -> None:
    assert parse.mount(f"type=nfs,{text},target=/data,readonly") == Mount(
        "/data", read_only=True, driver_options={"type": "nfs", **options}
    )


def test_a_windows_share_logs_in_with_a_secret() -> None:
    mount = parse.mount(r"type=cifs,source=\\nas\media,dst=/m,options=vers=3.0,secret=nas-login")
    wanted = {"type": "cifs", "device": "//nas/media", "o": "addr=nas,vers=3.0", "credentials": "nas-login"}
    assert mount == Mount("/m", driver_options=wanted)
    assert login_of(mount, [LOGIN]) == LOGIN
    engine = with_login(mount.driver_options, "username=me\npassword=a,b =\n\n# no\n")
    assert engine == {**without_login(wanted), "o": "addr=nas,vers=3.0,username=me,password=a,,b ="}
    assert task_version(TaskSpec(ContainerSpec("a", mounts=(mount,)))) == VOLUME_HOMES


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("type=nfs,source=nas,target=/d", "'nas' is no directory of a server: nas:/export/data"),
        ("type=nfs,source=nas:/d", "has no target"),
        ("type=nfs,source=nas:/d,target=/d,secret=a", "NFS has no login"),
        ("type=cifs,source=//nas,target=/d", "'//nas' is no share of a server: //nas/media"),
        ("type=cifs,source=//nas/m,target=/d,options=password=x", "put the password into a secret"),
        ("type=cifs,source=//nas/m,target=/d,options=PASS=x", "put the password into a secret"),
        ("type=nfs,source=nas:/d,target=/d,volume-driver=x", "'volume-driver' is not known"),
    ],
)
def test_what_a_share_cannot_be_is_told(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        parse.mount(text)


def test_a_service_without_the_login_is_refused() -> None:
    mount = parse.mount("type=cifs,source=//nas/m,target=/m,secret=nas-login")
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("nginx", mounts=(mount,))))
    assert [text for text in problems(spec) if "--secret nas-login" in text]
    assert not list(problems(evolve(spec, task=evolve(spec.task, files=(LOGIN,)))))


OPTIONS = st.dictionaries(st.sampled_from(["device", "o", "credentials"]), st.sampled_from(["a", "b", "nas-login"]))


@given(OPTIONS, OPTIONS, st.integers(1, 3), st.integers(1, 3))
def test_two_shares_have_one_volume_only_if_all_their_options_are_equal(
    one: dict[str, str], other: dict[str, str], version: int, later: int
) -> None:
    def name(options: dict[str, str], number: int) -> str:
        container = ContainerSpec("a", mounts=(Mount("/d", driver_options={"type": "nfs", **options}),))
        (mount,) = named_shares(container, [evolve(LOGIN, number=FileNumber(number))]).mounts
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
    assert named_shares(container, []) is container
    share = evolve(container, mounts=(parse.mount("type=nfs,source=nas:/d,target=/d"),))
    assert local_volumes(ServiceSpec("web", TaskSpec(named_shares(share, [])))) == frozenset()
