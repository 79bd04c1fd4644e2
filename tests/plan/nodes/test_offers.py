"""Tests the plugins that nodes advertise, and the reasons that they give for missing ones."""

from __future__ import annotations

from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.node_offers import (
    add_plugin_status,
    fill_missing_plugin_statuses,
    get_missing_plugin_reason,
    iter_missing_features,
)
from swarm.model.specs import NodeDescription

BARE = NodeDescription("w1", plugins=(("Log", "local"),))


def test_node_advertises_either_the_plugin_or_the_reason_it_is_missing() -> None:
    able = add_plugin_status(BARE, MESH_PLUGIN, "")
    unable = add_plugin_status(add_plugin_status(BARE, MESH_PLUGIN, "no nft"), TUNNEL_PLUGIN, "no wg")
    assert able.plugins == (("Log", "local"), MESH_PLUGIN) and not able.lacks
    assert unable.plugins == BARE.plugins and unable.lacks == (("mesh", "no nft"), ("wireguard", "no wg"))
    assert [get_missing_plugin_reason(each, MESH_PLUGIN) for each in (able, unable, BARE)] == ["", "no nft", ""]
    assert [*iter_missing_features(unable)] == [("ports that are published on every node", "no nft")]
    ((what, why),) = iter_missing_features(add_plugin_status(unable, NETWORK_PLUGIN, "no nft"))
    assert what == "ports that are published on every node or cluster networks" and why == "no nft"


def test_only_an_unresponsive_runtimes_own_plugins_are_carried_over() -> None:
    before = add_plugin_status(add_plugin_status(BARE, MESH_PLUGIN, ""), NETWORK_PLUGIN, "")
    now = fill_missing_plugin_statuses(
        add_plugin_status(NodeDescription("w1"), MESH_PLUGIN, "the rules are refused"), before
    )
    assert now.plugins == (("Log", "local"), NETWORK_PLUGIN) and now.lacks == (("mesh", "the rules are refused"),)
    again = fill_missing_plugin_statuses(
        add_plugin_status(NodeDescription("w1"), MESH_PLUGIN, ""), add_plugin_status(now, NETWORK_PLUGIN, "")
    )
    assert MESH_PLUGIN in again.plugins and not again.lacks
    unable = add_plugin_status(BARE, NETWORK_PLUGIN, "the engine is elsewhere")
    assert (
        get_missing_plugin_reason(fill_missing_plugin_statuses(NodeDescription("w1"), unable), NETWORK_PLUGIN)
        == "the engine is elsewhere"
    )
