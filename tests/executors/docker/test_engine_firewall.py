"""The node stands in for rules that the engine has lost, but not for those that the administrator has turned off."""

from __future__ import annotations

import pytest

from swarm.executors.docker.cluster_networks.config import BRIDGE_NAME_OPTION
from swarm.executors.docker.engine_firewall import list_task_bridges
from swarm.executors.docker.stack_bridges import LABEL_STACK_BRIDGE
from swarm.plan.networks.engine_rules import TaskBridge, has_lost_rules, is_engine_table_whole
from tests.lab.network import new_space

BRIDGES = (TaskBridge("docker0", "172.17.0.0/16"), TaskBridge("swarm-1", "10.64.0.0/16"))
JUMP = "-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n"
DEFAULT, CLUSTER = (f"-A POSTROUTING -s {it.subnet} ! -o {it.device} -j MASQUERADE\n" for it in BRIDGES)


@pytest.mark.parametrize(
    ("saved", "is_lost"),
    [
        pytest.param(JUMP + DEFAULT + CLUSTER, False, id="intact"),
        pytest.param("", True, id="flushed"),
        pytest.param(CLUSTER, True, id="a network was created after the flush"),
        pytest.param(JUMP + DEFAULT, True, id="older rules were restored from a file"),
        pytest.param(JUMP + CLUSTER, False, id="the administrator deleted the rule of the default bridge"),
    ],
)
def test_lost_rules_are_told_from_a_deleted_one(saved: str, is_lost: bool) -> None:
    assert has_lost_rules(BRIDGES, saved) is is_lost


@pytest.mark.needs("netns")
def test_table_that_the_engine_has_partly_recreated_is_not_whole() -> None:
    container = "chain raw-PREROUTING { type filter hook prerouting priority raw; ip daddr 172.17.0.2 drop; }"
    network = "chain nat-postrouting-out__docker0 { masquerade; }"
    base = "chain nat-POSTROUTING { type nat hook postrouting priority srcnat; jump nat-postrouting-out__docker0; }"
    with new_space() as space:

        def is_whole_after(commands: str) -> bool:
            space.run("nft", "-f", "-", stdin=commands)
            return is_engine_table_whole(space.run("nft", "list", "table", "ip", "docker-bridges"))

        assert not is_whole_after(f"table ip docker-bridges {{\n{container}\n{network}\n}}")
        assert is_whole_after(f"table ip docker-bridges {{\n{base}\n}}")
        assert not is_whole_after("flush table ip docker-bridges")


@pytest.mark.parametrize(
    ("option", "value", "is_listed"),
    [
        ("enable_ip_masquerade", "true", True),
        ("enable_ip_masquerade", "false", False),
        ("enable_ip_masquerade", "0", False),
        ("gateway_mode_ipv4", "nat", True),
        ("gateway_mode_ipv4", "routed", False),
    ],
)
def test_network_that_the_engine_does_not_masquerade_is_left_alone(option: str, value: str, is_listed: bool) -> None:
    """The engine's setting `default-network-opts` adds such options to the node's networks."""
    network = {
        "Name": "shop",
        "Labels": {LABEL_STACK_BRIDGE: "shop"},
        "Options": {BRIDGE_NAME_OPTION: "swarm-s01", f"com.docker.network.bridge.{option}": value},
        "IPAM": {"Config": [{"Subnet": "172.18.0.0/16"}]},
    }
    assert bool(list(list_task_bridges([network]))) is is_listed
