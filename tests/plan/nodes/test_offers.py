"""What nodes offer, and the reasons why they do not."""

from __future__ import annotations

from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.specs import NodeDescription
from swarm.plan.nodes.offers import completed, lacking, offering, why_without

BARE = NodeDescription("w1", plugins=(("Log", "local"),))


def test_a_node_has_the_plugin_or_the_reason() -> None:
    able = offering(BARE, MESH_PLUGIN, "")
    unable = offering(offering(BARE, MESH_PLUGIN, "no nft"), TUNNEL_PLUGIN, "no wg")
    assert able.plugins == (("Log", "local"), MESH_PLUGIN) and not able.lacks
    assert unable.plugins == BARE.plugins and unable.lacks == (("mesh", "no nft"), ("wireguard", "no wg"))
    assert [why_without(each, MESH_PLUGIN) for each in (able, unable, BARE)] == ["", "no nft", ""]
    assert [*lacking(unable)] == [("ports that are published on every node", "no nft")]
    ((what, why),) = lacking(offering(unable, NETWORK_PLUGIN, "no nft"))
    assert what == "ports that are published on every node or networks of the cluster" and why == "no nft"


def test_while_a_runtime_is_silent_only_its_own_offers_stay() -> None:
    before = offering(offering(BARE, MESH_PLUGIN, ""), NETWORK_PLUGIN, "")
    now = completed(offering(NodeDescription("w1"), MESH_PLUGIN, "the rules are refused"), before)
    assert now.plugins == (("Log", "local"), NETWORK_PLUGIN) and now.lacks == (("mesh", "the rules are refused"),)
    again = completed(offering(NodeDescription("w1"), MESH_PLUGIN, ""), offering(now, NETWORK_PLUGIN, ""))
    assert MESH_PLUGIN in again.plugins and not again.lacks
    unable = offering(BARE, NETWORK_PLUGIN, "the engine is elsewhere")
    assert why_without(completed(NodeDescription("w1"), unable), NETWORK_PLUGIN) == "the engine is elsewhere"
