"""Defines the nftables rules of the routing mesh. Pure.

The rules are the same on all nodes and for all services; `build_port_elements` fills the maps that they use. The less
obvious rules are explained inline and in docs/design/published_ports.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address

from swarm.model.addresses.published_ports import (
    BACKEND_MARK_BASE,
    MARK_KIND_MASK,
    MESH_DEVICE_NAME,
    MESH_SUBNET,
    MESH_TABLE_NAME,
    PROXY_DESTINATIONS,
    RELAY_TTL,
    TUNNEL_DEVICES,
    TaskChoice,
    get_mesh_address,
    get_reply_mark,
    has_mesh_address,
)
from swarm.model.addresses.subnets import STACK_BRIDGE_PREFIX
from swarm.model.ids import NodeNumber
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import (
    DNAT_CHAIN,
    PICK_CHAIN_PREFIX,
    PREBUILT_CHAIN_TASKS_MAX,
    NftElement,
    NftFamily,
    NftMap,
    build_chain_commands,
    build_table_commands,
)

EXCLUDED_ADDRESSES = f"{MESH_SUBNET}, 127.0.0.2-127.255.255.255"
"""The local addresses on which ports are not published: the routing mesh's addresses and the address of systemd's resolver.

Virtual IPs are not listed here, because a host may have other addresses in that range. Instead, each network excludes
its own virtual IPs.
"""
ASKED_S, ASKED_MAX = 180, 65_536
"""The timeout in seconds and the maximum size of the nft map that records which local address each UDP client sent to.

The map is needed for tasks that are plain processes. A process that listens on all addresses replies from the host's
preferred address, which the client would not recognize. 180 s is the kernel's own timeout for UDP flows.
"""
ASKED_PRIORITY = 110
"""The priority of the chain that fills that map. It runs after source NAT (100), so that it records the port to which
the task replies: the kernel changes a flow's source port if the client already reaches the same task via another node.

It is a number, because early versions of `nft` do not accept the name `srcnat` in the input hook.
"""
FORWARDING_HOPS_MAX = 4
"""The maximum number of times that a packet is forwarded between nodes. Without a limit, nodes with different versions
of the maps could pass it back and forth.
"""
ROUTED_TIME_WAIT_S = 10
"""Seconds for which conntrack keeps a closed connection to a hidden port, instead of 120, so that a proxy's short
connections do not fill the table.

It must not be much shorter, nor apply to the connections of arbitrary clients: after a retransmitted FIN, conntrack
also regards a half-closed connection as being in TIME_WAIT, and data that is sent after the entry has expired is lost.
"""
MARK_PRIORITY = "mangle + 10"
"""The priority of the chains that set packet marks. They run after the `mangle` table of iptables, where other programs,
such as Tailscale, overwrite the same bits. With equal priorities, the order of loading would decide.
"""
_SOURCE_MASK, _SOURCE_SHIFT = "0.0.3.252", 2
"""The eight bits of a proxy's destination address that select the source address of its connection.

The source changes every 0.8 s and recurs after 205 s, which is longer than TIME_WAIT lasts in conntrack (120 s) and in
the task's socket table (60 s).
"""


def build_hidden_port_elements(local_number: NodeNumber, relay_hosts: Iterable[str]) -> dict[NftElement, str]:
    """Return the map elements that a node needs as long as any hidden port exists: the source addresses for its proxy's
    connections, and the host addresses of the nodes that use the relay.
    """
    content = {(NftMap.RELAYS, host): "" for host in relay_hosts if ":" not in host}
    if has_mesh_address(local_number):
        first = IPv4Address(get_mesh_address(local_number, NodeNumber(0)))
        content |= {(NftMap.SOURCES, str(IPv4Address(at << _SOURCE_SHIFT))): str(first + at) for at in range(256)}
    return content


def build_peer_elements(local_number: NodeNumber, hosts: Mapping[NodeNumber, str]) -> dict[NftElement, str]:
    """Return the local node's map elements for the other nodes. `hosts` holds the IP addresses of all nodes."""
    if not has_mesh_address(local_number):
        return {}
    others = {
        number: host for number, host in hosts.items() if host != hosts.get(local_number) and has_mesh_address(number)
    }
    local_numbers = {local_number, *(number for number in hosts if number not in others and has_mesh_address(number))}
    content = {
        (NftMap.GATEWAYS, get_mesh_address(local, peer)): f"{get_reply_mark(peer):#x}"
        for peer in others
        for local in local_numbers
    }
    hairpin_hosts = {number: host for number, host in others.items() if ":" not in host}
    content.update(
        {
            (NftMap.CIRCLES, f"{host} . {get_mesh_address(number, local_number)}"): ""
            for number, host in hairpin_hosts.items()
        }
    )
    return content


def build_mesh_rules(*, shortens_time_wait: bool = True) -> str:
    """Return the nft commands that create or replace the routing mesh table, with empty maps.

    `shortens_time_wait` applies `ROUTED_TIME_WAIT_S`, which needs a kernel with CONFIG_NF_CONNTRACK_TIMEOUT.
    """
    chains = "".join(
        f"{line}\n"
        for count in range(1, PREBUILT_CHAIN_TASKS_MAX + 1)
        for line in build_chain_commands(f"{PICK_CHAIN_PREFIX}-{count}")
    )
    policy, apply_policy = (_TIMEOUT_POLICY, _TIMEOUT_RULE) if shortens_time_wait else ("", "")
    definitions = f"""\
{policy}{_MESH_CHAIN_DEFINITIONS}  chain {DNAT_CHAIN} {{
{apply_policy}{_DNAT_RULES}    drop comment "the maps have just changed; the client's next packet reaches a task"
  }}
  chain lead-if-any {{
{apply_policy}{_DNAT_RULES}  }}
"""
    table = build_table_commands(NftFamily.IPV4, MESH_TABLE_NAME, _MESH_MAP_DECLARATIONS, definitions)
    return f"{build_mesh_teardown()}{table}{chains}"


def build_mesh_teardown() -> str:
    """Return the nft commands that delete the routing mesh table. The table is added first, because deleting a missing
    table fails.
    """
    return f"add table ip {MESH_TABLE_NAME}\ndelete table ip {MESH_TABLE_NAME}\n"


_TUNNEL_DEVICE_LIST = ", ".join(TUNNEL_DEVICES)
_PORT_KEY_TYPE = "type inet_proto . inet_service"
_MESH_MAP_DECLARATIONS = (
    f"map {NftMap.PORTS} {{ {_PORT_KEY_TYPE} : verdict; }}",
    f"map {NftMap.HIDDEN} {{ {_PORT_KEY_TYPE} : verdict; }}",
    f"set {NftMap.ROUTED} {{ {_PORT_KEY_TYPE}; }}",
    f"map {NftMap.HERE} {{ {_PORT_KEY_TYPE} : verdict; }}",
    f"map {NftMap.ADDRESSES} {{ {_PORT_KEY_TYPE} . mark : ipv4_addr; }}",
    f"map {NftMap.TARGETS} {{ {_PORT_KEY_TYPE} . mark : inet_service; }}",
    f"map {NftMap.TASKS} {{ {_PORT_KEY_TYPE} . mark : ipv4_addr; }}",  # always empty: early versions look for it at startup
    f"map {NftMap.GATEWAYS} {{ type ipv4_addr : mark; }}",
    f"set {NftMap.CIRCLES} {{ type ipv4_addr . ipv4_addr; }}",
    f"set {NftMap.RELAYS} {{ type ipv4_addr; }}",
    f"map {NftMap.SOURCES} {{ type ipv4_addr : ipv4_addr; }}",
)
_DNAT_DESTINATION = (
    f"meta l4proto . th dport . meta mark map @{NftMap.ADDRESSES} : meta l4proto . th dport . meta mark map "
    f"@{NftMap.TARGETS}"
)
_DNAT_RULES = "".join(f"    meta l4proto {protocol} dnat to {_DNAT_DESTINATION}\n" for protocol in PortProtocol)
"""One DNAT rule per protocol, because `nft` before 1.0 needs a protocol match in order to translate a port."""
_TIMEOUT_POLICY = f"""\
  ct timeout short-time-wait {{
    protocol tcp; l3proto ip;
    policy = {{ time_wait: {ROUTED_TIME_WAIT_S} }};
  }}
"""
_IS_ROUTED = f"meta l4proto . th dport @{NftMap.ROUTED}"
_TIMEOUT_RULE = f'    {_IS_ROUTED} ct timeout set "short-time-wait"\n'
_CHOICES = [choice for choice in TaskChoice if choice is not TaskChoice.ANY]


def _render_choice_rules(*, is_local: bool) -> str:
    """Return the rules that forward a connection to the task that its DSCP asks for, or return if there is none."""
    return "".join(
        f"    ip dscp {choice.dscp} meta mark set {choice.get_mark(is_local=is_local):#x} jump lead-if-any\n"
        for choice in _CHOICES
    )


_SET_CHOICE_RULES = "".join(f"    ip daddr {choice.destinations} ip dscp set {choice.dscp}\n" for choice in _CHOICES)
_MESH_CHAIN_DEFINITIONS = f"""\
  map asked {{
    type ipv4_addr . inet_service . inet_service : ipv4_addr; flags dynamic,timeout; timeout {ASKED_S}s; size {ASKED_MAX};
  }}
  chain strangers {{
    type filter hook prerouting priority raw;
    iifname != "lo" ip daddr 127.0.0.0/8 drop comment "as the kernel does where route_localnet is off"
  }}
  chain choose-here {{
{_render_choice_rules(is_local=True)}  }}
  chain choose {{
{_SET_CHOICE_RULES}    jump choose-here
{_render_choice_rules(is_local=False)}  }}
  chain arrived {{
    type nat hook prerouting priority dstnat - 10;
    iifname "{MESH_DEVICE_NAME}" {_IS_ROUTED} jump choose-here
    iifname "{MESH_DEVICE_NAME}" meta l4proto . th dport vmap @{NftMap.HERE}
    iifname "{MESH_DEVICE_NAME}" meta l4proto . th dport vmap @{NftMap.PORTS} comment "the sender has yet to hear of the change"
    iifname "{MESH_DEVICE_NAME}" meta l4proto . th dport vmap @{NftMap.HIDDEN}
    ip saddr @{NftMap.RELAYS} ip ttl {RELAY_TTL} fib daddr type local meta l4proto . th dport vmap @{NftMap.HIDDEN} \
comment "a relay, but not a container on its node"
    iifname "swarm-*" iifname != "{STACK_BRIDGE_PREFIX}*" fib daddr . iif type local return comment "the gateway answers DNS"
    ip daddr != {{ {EXCLUDED_ADDRESSES} }} fib daddr type local meta l4proto . th dport vmap @{NftMap.PORTS}
  }}
  chain own {{
    type nat hook output priority -110;
    ip daddr {PROXY_DESTINATIONS} {_IS_ROUTED} jump choose
    ip daddr 127.0.0.0/8 meta l4proto . th dport vmap @{NftMap.HIDDEN}
    ip daddr != {{ {EXCLUDED_ADDRESSES} }} fib daddr type local meta l4proto . th dport vmap @{NftMap.PORTS}
  }}
  chain back {{
    type filter hook prerouting priority {MARK_PRIORITY};
    iifname != {{ "lo", "{MESH_DEVICE_NAME}", {_TUNNEL_DEVICE_LIST} }} ip daddr {MESH_SUBNET} ct state new drop \
comment "the nodes' own addresses"
    ct direction reply meta mark set ct original ip daddr map @{NftMap.GATEWAYS}
  }}
  chain own-back {{
    type route hook output priority {MARK_PRIORITY};
    ct direction reply meta mark set ct original ip daddr map @{NftMap.GATEWAYS}
  }}
  chain ending {{
    type filter hook prerouting priority dstnat + 10;
    iifname "{MESH_DEVICE_NAME}" ip ttl 1 fib daddr type != local drop comment "else the client hears that there is no route"
  }}
  chain passing {{
    type filter hook forward priority filter - 10;
    iifname "{MESH_DEVICE_NAME}" ct state invalid drop comment "a late packet would reset its connection"
    iifname "{MESH_DEVICE_NAME}" ct state new ct status & dnat == 0 drop
    oifname "{MESH_DEVICE_NAME}" ct state new ct status & dnat == 0 drop
  }}
  chain refused {{
    type filter hook input priority filter - 10;
    iifname "{MESH_DEVICE_NAME}" icmp type echo-request meta mark set {BACKEND_MARK_BASE:#x} accept \
comment "nodes try the way to each other"
    iifname "{MESH_DEVICE_NAME}" ct state new ct status & dnat == 0 drop
  }}
  chain datagrams {{
    type filter hook input priority {ASKED_PRIORITY};
    ip daddr {MESH_SUBNET} meta l4proto udp ct status & dnat != 0 update @asked {{ ip saddr . udp sport . udp dport : ip daddr }}
  }}
  chain answers {{
    type filter hook output priority raw - 50;
    meta l4proto udp ip saddr set ip daddr . udp dport . udp sport map @asked comment "else from any address of the node"
  }}
  chain leaving {{
    type nat hook postrouting priority srcnat - 10;
    ip saddr . ip daddr @{NftMap.CIRCLES} masquerade comment "a node that reaches itself by this one"
    meta mark & {MARK_KIND_MASK:#x} == {BACKEND_MARK_BASE:#x} ct original ip daddr {PROXY_DESTINATIONS} \
snat to ct original ip daddr & {_SOURCE_MASK} map @{NftMap.SOURCES} comment "so that no pair of addresses and ports recurs soon"
    iifname "{MESH_DEVICE_NAME}" oifname "{MESH_DEVICE_NAME}" ip saddr {MESH_SUBNET} masquerade \
comment "it may go back to the sender, which drops packets from its own addresses"
    oifname != "lo" ip saddr 127.0.0.0/8 masquerade
    meta mark & {MARK_KIND_MASK:#x} == {BACKEND_MARK_BASE:#x} meta iifkind "bridge" masquerade \
comment "a container, known to its node alone"
  }}
  chain fit {{
    type filter hook postrouting priority srcnat + 10;
    oifname "{MESH_DEVICE_NAME}" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
    oifname "{MESH_DEVICE_NAME}" iifname != "{MESH_DEVICE_NAME}" ct direction original ip ttl set {FORWARDING_HOPS_MAX}
    oifname "{MESH_DEVICE_NAME}" meta mark set 0 comment "else the tunnel's packets go the way of the reply: in a circle"
  }}
"""
