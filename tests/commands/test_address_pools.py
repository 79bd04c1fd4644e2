"""Tests the flags that set the address pools."""

from __future__ import annotations

import pytest

from swarm.actors.identity.startup import _apply_options
from swarm.commands.cluster.settings import apply_changes
from swarm.commands.local.options import StartOptions, build_node_config, validate_options
from swarm.model.ids import ClusterId, NodeId
from swarm.model.specs import ClusterSettings
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import SwarmError

CUSTOM = ClusterSettings(address_pools=("10.20.0.0/16",), subnet_prefix=20)


def build_options(pools: list[str] | None, prefix: int | None = None) -> StartOptions:
    return StartOptions("/state", None, None, None, None, None, None, "info", address_pools=pools, subnet_prefix=prefix)


def test_update_changes_only_what_it_is_given() -> None:
    changed = apply_changes(CUSTOM, {"default_addr_pool": ["10.1.0.0/16,10.2.0.0/16", "10.1.0.0/16"]})
    assert (changed.address_pools, changed.subnet_prefix) == (("10.1.0.0/16", "10.2.0.0/16"), 20)
    assert apply_changes(CUSTOM, {"default_addr_pool_mask_length": 22}).address_pools == CUSTOM.address_pools
    assert apply_changes(CUSTOM, {}) == CUSTOM
    assert apply_changes(CUSTOM, {"default_addr_pool": ["default"]}) == ClusterSettings()


@pytest.mark.parametrize(("pools", "prefix"), [(["ten"], None), (["10.1.0.0/24"], 20), (None, 20), ([""], None)])
def test_up_refuses_an_unusable_pool(pools: list[str] | None, prefix: int | None) -> None:
    with pytest.raises(SystemExit):
        validate_options(build_options(pools, prefix))


def test_up_may_repeat_the_pool_but_not_change_it() -> None:
    stored = NodeFile(NodeId("n"), ClusterId("c"), address_pools=("10.20.0.0/16",), subnet_prefix=20)
    for options in (build_options(["10.20.0.0/16"], 20), build_options(None)):
        assert _apply_options(build_node_config(options, None), stored) == stored
    with pytest.raises(SwarmError) as error:
        _apply_options(build_node_config(build_options(["10.30.0.0/16"]), None), stored)
    assert error.value.details["hint"] == "swarm cluster update --default-addr-pool 10.30.0.0/16"
