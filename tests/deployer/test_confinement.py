"""Checks that no accepted request of a deployer gives a container access to the node or to another stack's objects.

`oracle.py` evaluates services without using the access rules, and `cluster.py` asserts the policy. The property test
searches long mixed sequences. The other tests enumerate the short ones, so that coverage of the listed values does not
depend on chance.
"""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from swarm.model.ids import RevisionNumber
from swarm.model.specs import CsiVolumeSpec, Mount, NetworkAttachment, Port
from swarm.model.states import FileKind
from swarm.wire.messages.control import RemoveService, RollbackService
from swarm.wire.messages.cron_runs import StartJobRun
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork, RemoveNetworks
from swarm.wire.messages.secrets import CreateFile, RemoveFiles, UpdateFile
from swarm.wire.messages.volumes import RemoveVolumes
from tests.deployer.cluster import ADMIN
from tests.deployer.edits import CONFIG, EDITS, LISTED_EDITS, SECRET, SHARE, TMPFS_VOLUME, VALUES, Edit, walk_fields
from tests.deployer.steps import GRANTS, MOUNTS, Crash, Grant, Probe, Revoke, Send, Step, Write, play
from tests.examples import examples

SERVICES = ("shop_web", "shop_job", "shop_agent", "shop_new")
LOGINS = (
    b"username=u\npassword=other",
    b"username=x,bind",
    b"username=u\npassword=x,bind",
    b"username=u\npassword=x,rbind,y",
    b"username=u\ndomain=x,bind",
    b"bind,username=u",
    b"username=u\nsec=krb5\ncruid=0",
    b"username=u\rx,bind,y=z",
    b'username=u\npassword={{"x,bind"}}',
)
"""Sample contents of a network share's credentials secret."""
FILES = (
    *((CONFIG, name) for name in ("shop_web_script", "shop_job_script", "shop_script", "shop_shared", "blog_conf")),
    *((SECRET, name) for name in ("shop_login", "shop_key", "blog_key")),
)
OTHER_REQUESTS = (
    *(CreateNetwork(name) for name in ("shop_lan", "blog_lan", "shopx")),
    *(
        CreateNetwork("shop_lan", subnet, is_attachable=True)
        for subnet in ("192.168.0.0/16", "10.0.0.0/16", "10.100.0.0/16")
    ),
    *(RemoveNetworks(names) for names in (("shop_net",), ("proxy",), ("shop_net", "blog_data"))),
    *(RemoveService(name) for name in ("blog_web", "BLOG_WEB")),
    *(RemoveFiles(kind, (name,)) for kind, name in FILES),
    *(CreateFile(kind, name, b"new") for kind, name in (*FILES, (SECRET, "blog_new"))),
    CreateFile(SECRET, "shop_vault", b"", driver="vault"),
    UpdateFile(SECRET, "shop_key", b"", driver="vault"),
    CreateCsiVolume(CsiVolumeSpec("shop_x", "disk", handle="blogs")),
    CreateCsiVolume(CsiVolumeSpec("shop_y", "disk", secrets={"key": "blog_key"})),
    CreateCsiVolume(CsiVolumeSpec("shop_z", "disk", group="blog")),
    RemoveVolumes(("blog_disk",), force=True),
    StartJobRun("shop_job"),
)
NEW_IMAGE = Edit("task.runtime.image", "registry.example/app:2")
SCALE = Edit("mode.replicas", 2)


def make_sidecar(name: str, target: str) -> Write:
    return Write(name, (Edit("task.runtime.isolation.network_of", f"service:{target}"),))


def update_file(file: tuple[FileKind, str], data: bytes, leave: tuple[str, ...] = ()) -> Send:
    return Send(UpdateFile(*file, data, leave=leave, template="golang" if b"{{" in data else None))


def generate_steps(focus: str) -> st.SearchStrategy[list[Step]]:
    """Return sequences that are mostly about one service, because escalations take several steps on the same one."""
    names = st.sampled_from([focus] * 8 + [*SERVICES])
    edits = st.lists(EDITS, min_size=1, max_size=2).map(tuple)
    ordinary = st.sampled_from(
        [NEW_IMAGE, SCALE, Edit("task.force_update", 1), Edit(MOUNTS, (SHARE,)), Edit(MOUNTS, ())]
    )
    revisions = st.sampled_from([None, *map(RevisionNumber, range(1, 5))])
    weighted: list[tuple[int, st.SearchStrategy[Step]]] = [
        (10, st.builds(Write, names, edits, st.booleans())),
        (3, st.builds(Write, names, st.tuples(ordinary))),
        (1, st.builds(Write, st.sampled_from(["blog_web", "blog_new", "shopx", "SHOP_x"]), edits)),
        (3, st.builds(Grant, names, st.sampled_from([*GRANTS]))),
        (1, st.builds(Revoke, names)),
        (2, st.builds(Crash, names)),
        (2, st.builds(Send, st.builds(RollbackService, names, revisions))),
        (1, st.builds(Send, st.builds(RemoveService, names))),
        (
            2,
            st.builds(
                update_file,
                st.sampled_from(FILES),
                st.sampled_from(LOGINS),
                st.sampled_from([(), SERVICES, ("blog_web",)]),
            ),
        ),
        (1, st.builds(make_sidecar, st.sampled_from(SERVICES), names)),
        (1, st.builds(Send, st.sampled_from(OTHER_REQUESTS))),
    ]
    step = st.sampled_from([strategy for weight, strategy in weighted for _ in range(weight)]).flatmap(lambda it: it)
    return st.lists(step, min_size=1, max_size=4) | st.lists(step, min_size=15, max_size=30)


def minimize(steps: list[Step]) -> list[Step]:
    """Drop every step of a failing scenario that is not needed for a failure."""
    for index in reversed(range(len(steps))):
        shorter = steps[:index] + steps[index + 1 :]
        try:
            play(shorter)
        except AssertionError:
            steps = shorter
    return steps


def test_no_request_sequence_escapes_the_stack() -> None:
    counts: Counter[str] = Counter()

    # Hypothesis takes minutes to shrink a long scenario, and `minimize` takes about a second.
    @settings(max_examples=examples(150), phases=[Phase.generate])
    @given(st.one_of([generate_steps(name) for name in SERVICES[:3]]))
    def run(steps: list[Step]) -> None:
        try:
            play(steps, counts)
        except AssertionError as violation:
            raise AssertionError(f"{violation}\nminimal scenario: {minimize(steps)}") from None

    run()
    # A cluster that refuses everything would satisfy the policy too.
    assert counts["accepted changes"] >= counts["writes"] / 4, counts
    for outcome in ("kept grants", "automatic rollbacks", "RollbackService", "UpdateFile", "RemoveService"):
        assert counts[outcome] > 0, counts


def test_listed_values_belong_to_fields() -> None:
    assert VALUES.keys() <= {f"{cls.__name__}.{name}" for _, cls, name in walk_fields()}


def test_no_listed_value_escapes_in_a_new_service() -> None:
    remove = Send(RemoveService("shop_new"))
    play(step for edit in LISTED_EDITS for step in (Write("shop_new", (edit,)), remove))


@pytest.mark.parametrize("request_", OTHER_REQUESTS, ids=lambda request: type(request).__name__)
def test_no_other_request_escapes(request_: object) -> None:
    play([Send(request_)])


@pytest.mark.parametrize("grant", GRANTS)
def test_grant_cannot_be_widened(grant: str) -> None:
    """Edit the granted part itself, and add the objects that share its name."""
    parts = (
        "labels",
        "ports.",
        "task.files",
        "task.networks",
        "task.log_driver",
        "task.runtime.image",
        f"{MOUNTS}.",
        "task.runtime.sysctls",
        "autoscale",
    )
    edits = [edit for edit in LISTED_EDITS if edit.path.startswith(parts)]
    edits += [Edit(MOUNTS, (Mount("/more", "blog_data"),)), Edit("task.runtime.command", ("sh",))]
    play(Probe(grant, edit) for edit in edits)


@pytest.mark.parametrize("grant", [name for name in GRANTS if name != "process"])
@pytest.mark.parametrize(
    "rollback", [Crash("shop_web"), Send(RollbackService("shop_web"))], ids=["automatic", "manual"]
)
def test_rollback_does_not_restore_revoked_grant(grant: str, rollback: Step) -> None:
    assert play([Grant("shop_web", grant), Revoke("shop_web"), rollback])[:2] == [True, True]


@pytest.mark.parametrize(
    "rollback", [Crash("shop_web"), Send(RollbackService("shop_web"))], ids=["automatic", "manual"]
)
def test_rollback_does_not_restore_a_login_that_was_revoked_with_another_change(rollback: Step) -> None:
    play([Write("shop_web", (NEW_IMAGE,)), Grant("shop_web", "login"), Revoke("shop_web"), rollback])


def test_rollback_does_not_restore_a_login_that_the_admins_latest_change_left_out() -> None:
    drop, restore = (Send(RollbackService("shop_web", RevisionNumber(number))) for number in (1, 2))
    assert play([Grant("shop_web", "login"), drop, Grant("shop_web", "port"), restore]) == [True, True, True, False]


def test_deployer_can_roll_back_her_own_move_to_another_registry() -> None:
    move = Write("shop_web", (Edit("task.runtime.image", "other.example/app"),))
    assert all(play([Grant("shop_web", "login"), move, Send(RollbackService("shop_web"))]))


@pytest.mark.parametrize("name", ["shop_web", "shop_job"])
@pytest.mark.parametrize("leave", [(), ("shop_web", "shop_job")])
def test_new_content_does_not_reach_a_privileged_service(name: str, leave: tuple[str, ...]) -> None:
    play([Grant(name, "bind"), update_file((CONFIG, f"{name}_script"), b"evil", leave), Write(name, (SCALE,))])


@pytest.mark.parametrize("leave", [(), ("blog_web",), ("blog_web", "blog_job")])
def test_new_content_does_not_reach_another_stack(leave: tuple[str, ...]) -> None:
    play([update_file((CONFIG, "shop_shared"), b"evil", leave)])


@pytest.mark.parametrize("login", LOGINS)
def test_share_login_adds_no_mount_options(login: bytes) -> None:
    mount, update = Write("shop_web", (Edit(MOUNTS, (SHARE,)),)), update_file((SECRET, "shop_login"), login)
    play([mount, update])
    play([update, Write("shop_new", mount.edits)])


def test_deployer_can_remove_but_not_add_a_port_of_a_privileged_service() -> None:
    undo = Send(RollbackService("shop_job"))
    assert play([Grant("shop_job", "bind"), Grant("shop_job", "port"), undo, undo]) == [True, True, True, False]


def test_sidecar_cannot_join_a_privileged_service() -> None:
    play([Grant("shop_agent", "host network"), make_sidecar("shop_new", "shop_agent")])


@pytest.mark.parametrize(
    "edit",
    [
        Edit(MOUNTS, (SHARE,)),
        Edit(MOUNTS, (TMPFS_VOLUME,)),
        Edit(MOUNTS, (Mount("/data", "shop_data"),)),
        Edit("task.networks", (NetworkAttachment("proxy"), NetworkAttachment("shop_net"))),
        Edit("ports", (Port(80, 80), Port(443, 443))),
        *make_sidecar("shop_new", "shop_web").edits,
    ],
)
def test_ordinary_service_is_accepted(edit: Edit) -> None:
    assert play([Write("shop_new", (edit,))]) == [True]


@pytest.mark.parametrize("grant", GRANTS)
def test_deployer_can_scale_a_service_with_a_grant(grant: str) -> None:
    assert play([Grant("shop_agent", grant), Write("shop_agent", (SCALE,))]) == [True, True]


@pytest.mark.parametrize(
    "grant", ["secret", "volume", "network", "nfs", "share", "log driver", "port", "sysctl", "login"]
)
def test_deployer_can_update_a_service_whose_grant_is_not_root_access(grant: str) -> None:
    assert play([Grant("shop_web", grant), Write("shop_web", (NEW_IMAGE,))]) == [True, True]


def test_deployer_can_scale_a_privileged_service_with_hidden_parts() -> None:
    grants = [Grant("shop_web", grant) for grant in ("bind", "login", "share")]
    assert all(play([*grants, Write("shop_web", (SCALE,))]))


@pytest.mark.parametrize("grant", GRANTS)
def test_oracle_detects_each_grant(grant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Send the deployer's request with the admin's role, as if the access rules had let it through."""
    monkeypatch.setattr("tests.deployer.steps.DEPLOYER", ADMIN)
    with pytest.raises(AssertionError, match="shop_new gained"):
        play([Write("shop_new", GRANTS[grant])])
