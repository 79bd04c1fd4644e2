"""Tests the flags that replace a list: a hint repeats the current items, and the reply names those that were lost."""

import re
from types import SimpleNamespace

import pytest
from attrs import evolve

from swarm.commands.cluster import nodes, settings
from swarm.commands.users.users import parse_quota
from swarm.model.errors import SwarmError
from swarm.model.specs import ClusterSettings, IngressSettings, NodeSpec
from swarm.model.users import Quota, UserRole
from swarm.wire.messages.control import NodeView
from swarm.wire.messages.users import WriteUser
from tests.commands.cluster.test_nodes import MANAGER
from tests.plan.requests.deployers import ANNA, DEPLOYER, Cluster, build
from tests.sim.scenario_helpers import assert_no_violations


def get_suggested_flags(user, spec):
    with pytest.raises(SwarmError) as caught:
        Cluster(user).deploy(DEPLOYER, spec)
    return re.search("`swarm user update anna (.*?)`", caught.value.details["hint"])[1]


def test_hint_to_add_a_stack_keeps_the_other_stacks():
    flags = get_suggested_flags(evolve(ANNA, stacks=("shop", "wiki")), build("bank_web"))
    assert flags == "--stack shop --stack wiki --stack NAME"


@pytest.mark.parametrize("text", ["cpu=4,memory=8G,tasks=50", "cpu=0.0005", "memory=1536M", "memory=1001,tasks=0"])
def test_hint_to_change_a_quota_keeps_the_other_limits(text):
    assert get_suggested_flags(evolve(ANNA, quota=parse_quota(text)), build()) == f"--quota {text}"


def test_user_update_names_lost_stacks_and_limits():
    async def story(world):
        async def update(**fields):
            return (await world.ask("m1", WriteUser("anna", is_new=False, **fields), to="people")).warnings

        await world.boot(managers=1, workers=0)
        await world.ask(
            "m1", WriteUser("anna", UserRole.DEPLOYER, ("a", "b"), quota=Quota(10**9, tasks=5)), to="people"
        )
        assert await update(stacks=("A", "b", "c"), quota=Quota(10**9, tasks=6)) == ()
        stacks, limits = await update(stacks=("c",), quota=Quota(tasks=7))
        assert stacks.endswith(": A, b") and limits.endswith(": cpu=1")
        stacks, limits = await update(access=UserRole.ADMIN, stacks=())
        assert stacks.endswith(": c") and limits.endswith(": tasks=7")

    assert_no_violations("1", story)


def make_context(stored):
    """Return a context whose first update meets a conflict, and so is built twice."""
    return SimpleNamespace(
        ask=lambda request: stored,
        ask_or_raise=lambda request, timeout_s: (),
        update_with_retry=lambda build: build() and build() and stored,
        show=lambda *args: None,
        quiet=False,
    )


def test_node_update_names_privileges_that_are_no_longer_refused(capsys):
    context = make_context(NodeView(evolve(MANAGER, spec=NodeSpec(refuses=("binds", "devices")))))
    nodes.update(context, "m1", ["a=b"], [], None, None)
    nodes.update(context, "m1", [], [], None, None, "devices,privileged")
    assert capsys.readouterr().err == "warning: --refuse replaces the whole list; removed: binds\n"


def test_cluster_update_names_lost_proxies_and_constraints(capsys):
    ingress = IngressSettings(trusted_proxies=("10.0.0.0/8",), constraints=("node.role==manager",))
    context = make_context(evolve(Cluster().store.cluster, settings=ClusterSettings(ingress=ingress)))
    settings.update(context, {"trusted_proxies": ["10.0.0.0/8", "192.168.0.0/16"]})
    settings.update(context, {"trusted_proxies": ["192.168.0.0/16"], "ingress_constraint": ["node.labels.a==b"]})
    assert re.findall("removed: (.*)", capsys.readouterr().err) == ["10.0.0.0/8", "node.role==manager"]
