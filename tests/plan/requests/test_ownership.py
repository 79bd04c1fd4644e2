"""Tests that a grant of `shop` does not cover a stack `shop_prod` that somebody else created."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.control.user_permissions import authorize_message
from swarm.actors.control.user_replies import filter_reply
from swarm.executors.exec import ExecSpec
from swarm.model.changes import Create
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, Node
from swarm.model.specs import FileReference, Mount, NetworkAttachment, NodeDescription
from swarm.model.stacks import Stack
from swarm.model.states import FileKind, Role
from swarm.model.users import User, UserRole, is_granted, owns_name, owns_stack
from swarm.plan.images.access import find_local_image_refusal
from swarm.plan.networks.directory import _build_service_entries
from swarm.plan.ownership import list_owned_stacks, resolve_user
from swarm.plan.quotas import compute_user_usage
from swarm.plan.requests.authorization import authorize_changes, find_author
from swarm.plan.requests.refusals import require_stack_ownership
from swarm.plan.requests.secrets import create_file
from swarm.plan.requests.stack_registration import register_new_stacks
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import RemoveService, RollbackService
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.names import GetNames
from swarm.wire.messages.networks import CreateNetwork, RemoveNetworks
from swarm.wire.messages.secrets import CreateFile, InspectFile, RemoveFiles, UpdateFile
from swarm.wire.messages.volumes import RemoveVolumes
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.deployers import ADMIN, ANNA, DEPLOYER, Cluster, build
from tests.plan.requests.world import NOW

BOB = User("bob", UserRole.DEPLOYER, ("shop",))
PROD = {STACK_LABEL: "shop_prod"}


def build_member(name, stack, **container):
    return build(name, service={"labels": {STACK_LABEL: stack}}, **container)


class ShopCluster(Cluster):
    """A cluster that registers stacks as the leader does."""

    def __init__(self):
        super().__init__(ANNA, BOB)

    def _commit(self, author, group):
        self.apply(register_new_stacks(self.store, authorize_changes(self.store, group, author), author, NOW))

    def get_user(self, name="anna"):
        return find_author(self.store, f"@{name}")

    def deploy_production(self, author=ADMIN):
        self.deploy(author, build_member("shop_prod_web", "shop_prod", mounts=(Mount("/d", "shop_prod_data"),)))
        self.apply((Create(Network("shop_prod_back", 9, "10.73.0.0/16", labels=PROD)),))
        for name, labels in (("shop_prod_key", {}), ("shop_password", PROD)):
            self.apply(create_file(self.store, CreateFile(FileKind.SECRET, name, b"1", labels), NOW))
        return self


FOREIGN_REQUESTS = [
    RemoveService("shop_prod_web"),
    RollbackService("shop_prod_web"),
    RunExec("shop_prod_web", ExecSpec(("sh",)), ""),
    RemoveNetworks(("shop_prod_back",)),
    CreateNetwork("shop_prod_front"),
    CreateNetwork("shop_front", labels=PROD),
    CreateNetwork("shop_front", labels={STACK_LABEL: "SHOP_PROD"}),
    CreateNetwork("shop_front", labels={STACK_LABEL: "shop_prod_eu"}),
    RemoveVolumes(("shop_prod_data",)),
    InspectFile(FileKind.SECRET, "shop_prod_key"),
    UpdateFile(FileKind.SECRET, "shop_prod_key", b"2"),
    RemoveFiles(FileKind.SECRET, ("shop_password",)),
]


@pytest.mark.parametrize("creator", [ADMIN, "@bob"])
@pytest.mark.parametrize("message", FOREIGN_REQUESTS, ids=repr)
def test_deployer_has_no_rights_over_a_stack_that_somebody_else_created(creator, message):
    cluster = ShopCluster().deploy_production(creator)
    with pytest.raises(SwarmError) as refusal:
        authorize_message(cluster.store, cluster.get_user(), message)
    assert refusal.value.code is ErrorCode.DENIED
    assert "which another user created" in refusal.value.details["hint"]


@pytest.mark.parametrize("message", FOREIGN_REQUESTS, ids=repr)
@pytest.mark.parametrize("origin", ["created", "granted", "adopted"])
def test_deployer_owns_a_stack_that_they_created_were_granted_or_had_before_the_upgrade(origin, message):
    cluster = ShopCluster()
    if origin == "adopted":
        cluster.apply((Create(Stack("shop_prod")),))
    cluster.deploy_production(DEPLOYER if origin == "created" else ADMIN)
    if origin == "granted":
        cluster.set_users(evolve(ANNA, stacks=("shop", "Shop_Prod")))
    authorize_message(cluster.store, cluster.get_user(), message)


@pytest.mark.parametrize(
    "spec",
    [
        build_member("shop_prod_web", "shop"),
        build_member("shop_prod_cron", "shop"),
        build(task={"files": (FileReference(FileKind.SECRET, "shop_prod_key"),)}),
        build(task={"files": (FileReference(FileKind.SECRET, "shop_password"),)}),
        build(task={"networks": (NetworkAttachment("shop_prod_back"),)}),
        build(mounts=(Mount("/d", "shop_prod_data"),)),
        build(mounts=(Mount("/d", "shop_prod_{{.Task.Slot}}"),)),
        build(mounts=(Mount("/d", 'shop_{{"prod"}}_data'),)),
        build(mounts=(Mount("/d", 'shop_pr {{- "od"}}_data'),)),
        build("shop", mounts=(Mount("/d", "{{.Service.Name}}_prod_data"),)),
    ],
)
def test_service_cannot_use_the_objects_of_a_foreign_stack(spec):
    with pytest.raises(SwarmError) as refusal:
        ShopCluster().deploy_production().deploy(DEPLOYER, spec)
    assert refusal.value.code is ErrorCode.DENIED


@pytest.mark.parametrize("source", ["shop_{{.Task.Slot}}", "shop_data_{{.Node.Hostname}}", "shop_production"])
def test_volume_name_that_cannot_reach_the_foreign_stack_is_allowed(source):
    cluster = ShopCluster().deploy_production()
    cluster.deploy(DEPLOYER, build(mounts=(Mount("/d", source),)))
    assert cluster.get_spec().confinement.stack == "shop"


def test_members_stay_with_their_stack_when_a_stack_with_a_longer_name_is_created():
    cluster = ShopCluster()
    names = ("shop_prod", "shop_prod_report")
    for name in names:
        cluster.deploy(DEPLOYER, build_member(name, "shop", mounts=(Mount("/d", "shop_prod_cache"),)))
    cluster.deploy_production()
    for name in names:
        cluster.deploy("@bob", build_member(name, "shop", image="nginx:2", mounts=(Mount("/d", "shop_prod_cache"),)))
        assert cluster.get_spec(name).task.runtime.image == "nginx:2"
    with pytest.raises(SwarmError, match="anna may not change stack 'shop_prod'"):
        require_stack_ownership(cluster.get_user(), "shop_prod")
    require_stack_ownership(cluster.get_user(), "shop")


def test_grant_of_the_longer_name_does_not_cover_members_of_the_shorter_stack():
    cluster = ShopCluster()
    cluster.deploy(DEPLOYER, build_member("shop_prod_report", "shop"))
    cluster.set_users(evolve(BOB, stacks=("shop_prod",)))
    assert not owns_name(cluster.get_user("bob"), "shop_prod_report")
    assert owns_name(cluster.get_user("bob"), "shop_prod_web")


def test_stack_whose_name_differs_in_case_does_not_reserve_the_names_for_its_creator():
    cluster = ShopCluster()
    cluster.deploy(DEPLOYER, build_member("shop_bait", "SHOP_PROD"))
    cluster.deploy_production()
    assert not owns_name(cluster.get_user(), "shop_prod_data")
    assert list_owned_stacks(cluster.store, ANNA) == ["shop"]


def test_foreign_stack_is_excluded_from_quota_secret_names_and_images():
    cluster = ShopCluster().deploy_production()
    cluster.deploy(DEPLOYER, build_member("shop_test_web", "shop_test"))
    anna, stacks = cluster.get_user(), cluster.get_spec("shop_test_web").confinement.stacks
    assert compute_user_usage(cluster.store, anna).tasks == 1
    assert filter_reply(anna, GetNames("secret"), ("shop_key", "shop_password", "shop_prod_key")) == ("shop_key",)
    assert "belongs to the stack shop_prod" in find_local_image_refusal(cluster.store, stacks, "x", ["shop_prod-web"])
    assert not find_local_image_refusal(cluster.store, stacks, "x", ["shop_test-web"])


@pytest.mark.parametrize(("creator", "owners"), [(ADMIN, ()), (DEPLOYER, ("shop", "shop_prod"))])
def test_aliases_on_the_attachable_network_of_a_foreign_stack_stay_private(creator, owners):
    cluster = ShopCluster().deploy_production(creator)
    cluster.apply((Create(Network("shop_prod_edge", 10, "10.74.0.0/16", labels=PROD, is_attachable=True)),))
    cluster.deploy(DEPLOYER, build(task={"networks": (NetworkAttachment("shop_prod_edge", ("api.example.com",)),)}))
    entries = _build_service_entries(cluster.store, cluster.store.get_service_by_name("shop_web"))
    assert {(entry.owners, bool(entry.aliases)) for _, entry in entries} == {(owners, bool(owners))}


def test_only_a_new_label_registers_a_stack():
    cluster = ShopCluster()
    cluster.apply((Create(Network("shop_old_back", 9, "10.73.0.0/16", labels={STACK_LABEL: "shop_old"})),))
    cluster.deploy(ADMIN, build_member("shop_old_web", "shop_old"))
    cluster.deploy(ADMIN, build("shop_loose"))
    for author, name in ((DEPLOYER, "shop_new_web"), (ADMIN, "shop_new_db")):
        cluster.deploy(author, build_member(name, "shop_new"))
    assert [(stack.name, stack.created_by) for stack in cluster.store.stacks.all()] == [("shop_new", DEPLOYER)]


NAMES = st.lists(st.sampled_from(["shop", "prod", "eu"]), min_size=1, max_size=3).map("_".join)


@given(st.dictionaries(NAMES, st.sampled_from(["", ADMIN, DEPLOYER, "@bob"])), st.lists(NAMES, min_size=1), NAMES)
def test_stacks_never_widen_a_grant_and_only_foreign_ones_narrow_it(creators, grants, name):
    cluster = ShopCluster()
    for stack, creator in creators.items():
        cluster.apply((Create(Stack(stack, creator)),))
    user = resolve_user(cluster.store, evolve(ANNA, stacks=tuple(grants)))
    has_foreign = any(creator not in ("", DEPLOYER) and stack not in grants for stack, creator in creators.items())
    for owns in (owns_name, owns_stack):
        assert owns(user, name) <= is_granted(user, name)
        assert has_foreign or owns(user, name) == is_granted(user, name)
    assert all(owns_stack(user, grant) for grant in grants)


def test_no_stack_is_registered_while_a_manager_is_older():
    cluster = ShopCluster()
    old = NodeDescription("old", version=Feature.RELEASES - 1)
    cluster.apply((Create(Node(NodeId("old"), role=Role.MANAGER, manager=RAFT_MEMBER, description=old)),))
    cluster.deploy(ADMIN, build_member("shop_prod_web", "shop_prod"))
    assert not cluster.store.stacks.all()


def test_deployer_may_keep_but_not_add_a_stack_label_with_a_space():
    cluster, labels = ShopCluster(), {STACK_LABEL: "shop_ pay"}
    member = build_member("shop_web", "shop_ pay")
    for message in (CreateNetwork("shop_x", labels=labels), CreateFile(FileKind.SECRET, "shop_x", b"1", labels)):
        with pytest.raises(SwarmError, match="may not use a space"):
            authorize_message(cluster.store, cluster.get_user(), message)
    with pytest.raises(SwarmError, match="may not use a space"):
        cluster.deploy(DEPLOYER, member)
    cluster.apply((Create(Stack("shop_ pay")),))  # as if it predates the upgrade
    cluster.deploy(ADMIN, member)
    cluster.deploy(DEPLOYER, evolve(member, labels={**labels, "team": "a"}))
    with pytest.raises(SwarmError, match="may not use a space"):
        cluster.deploy(DEPLOYER, build_member("shop_web", "shop_ bank"))
