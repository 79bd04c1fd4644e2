"""The nftables rules of the mesh. Pure.

They are the same on all nodes and for all services. `elements.py` fills the maps that they use. The reasons for the less
obvious rules are beside them and in docs/design/published_ports.md.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.model.addresses.published_ports import (
    DEVICE,
    KIND_MASK,
    NODES,
    PICKED,
    TABLE,
    TUNNEL_DEVICES,
    back_mark,
    has_mesh_address,
    mesh_address,
)
from swarm.model.addresses.subnets import STACK_BRIDGE_PREFIX
from swarm.model.ids import NodeNumber
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import LEAD, PICK, USUAL, Element, Family, Map, chain_rules, table_rules

NOT_SERVED = f"{NODES}, 127.0.0.2-127.255.255.255"
"""Own addresses without published ports: those on the mesh, and systemd's resolver. Networks keep services' virtual
addresses out themselves, since a machine may have other addresses of their range."""
ASKED_S, ASKED_MAX = 180, 65_536
"""How long (in seconds), and for how many senders, a node remembers the address at which a datagram for a plain process
arrived. A process that listens on all addresses answers from the one that the machine prefers, which the sender would
not recognise. 180 s is the kernel's own limit for UDP flows."""
HOPS = 4
"""Most times that a packet is forwarded between nodes. Without a limit, nodes with different versions of the maps could
send it back and forth."""


def content_of_nodes(me: NodeNumber, hosts: Mapping[NodeNumber, str]) -> dict[Element, str]:
    """What node `me` has in its maps for the other nodes. `hosts` are all nodes' IP addresses."""
    if not has_mesh_address(me):
        return {}
    others = {number: host for number, host in hosts.items() if host != hosts.get(me) and has_mesh_address(number)}
    here = {me, *(number for number in hosts if number not in others and has_mesh_address(number))}
    content = {(Map.GATEWAYS, mesh_address(own, it)): f"{back_mark(it):#x}" for it in others for own in here}
    circles = {number: host for number, host in others.items() if ":" not in host}
    content.update({(Map.CIRCLES, f"{host} . {mesh_address(number, me)}"): "" for number, host in circles.items()})
    return content


def rules() -> str:
    """The commands that create the table, or replace it, with empty maps."""
    chains = "".join(f"{line}\n" for count in range(1, USUAL + 1) for line in chain_rules(f"{PICK}-{count}"))
    return f"{without_rules()}{table_rules(Family.IPV4, TABLE, _MAPS, _CHAINS)}{chains}"


def without_rules() -> str:
    """The commands that remove the table. Removing one that does not exist would fail, so it is added first."""
    return f"add table ip {TABLE}\ndelete table ip {TABLE}\n"


_TUNNELS = ", ".join(TUNNEL_DEVICES)
_KEY = "type inet_proto . inet_service"
_MAPS = (
    f"map {Map.PORTS} {{ {_KEY} : verdict; }}",
    f"map {Map.HERE} {{ {_KEY} : verdict; }}",
    f"map {Map.ADDRESSES} {{ {_KEY} . mark : ipv4_addr; }}",
    f"map {Map.TARGETS} {{ {_KEY} . mark : inet_service; }}",
    f"map {Map.TASKS} {{ {_KEY} . mark : ipv4_addr; }}",  # always empty: the first versions look for it when they start
    f"map {Map.GATEWAYS} {{ type ipv4_addr : mark; }}",
    f"set {Map.CIRCLES} {{ type ipv4_addr . ipv4_addr; }}",
)
_PLACE = (
    f"meta l4proto . th dport . meta mark map @{Map.ADDRESSES} : meta l4proto . th dport . meta mark map @{Map.TARGETS}"
)
_LEADS = "".join(f"    meta l4proto {protocol} dnat to {_PLACE}\n" for protocol in Protocol)
"""A rule for each protocol, since `nft` before 1.0 wants to know which one has the port."""
_CHAINS = f"""\
  map asked {{
    type ipv4_addr . inet_service . inet_service : ipv4_addr; flags dynamic,timeout; timeout {ASKED_S}s; size {ASKED_MAX};
  }}
  chain strangers {{
    type filter hook prerouting priority raw;
    iifname != "lo" ip daddr 127.0.0.0/8 drop comment "as the kernel does where route_localnet is off"
  }}
  chain arrived {{
    type nat hook prerouting priority dstnat - 10;
    iifname "{DEVICE}" meta l4proto . th dport vmap @{Map.HERE}
    iifname "{DEVICE}" meta l4proto . th dport vmap @{Map.PORTS} comment "the sender has yet to hear of the change"
    iifname "swarm-*" iifname != "{STACK_BRIDGE_PREFIX}*" fib daddr . iif type local return comment "the gateway answers DNS"
    ip daddr != {{ {NOT_SERVED} }} fib daddr type local meta l4proto . th dport vmap @{Map.PORTS}
  }}
  chain own {{
    type nat hook output priority -110;
    ip daddr != {{ {NOT_SERVED} }} fib daddr type local meta l4proto . th dport vmap @{Map.PORTS}
  }}
  chain back {{
    type filter hook prerouting priority mangle;
    iifname != {{ "lo", "{DEVICE}", {_TUNNELS} }} ip daddr {NODES} ct state new drop comment "the nodes' own addresses"
    ct direction reply meta mark set ct original ip daddr map @{Map.GATEWAYS}
  }}
  chain own-back {{
    type route hook output priority mangle;
    ct direction reply meta mark set ct original ip daddr map @{Map.GATEWAYS}
  }}
  chain ending {{
    type filter hook prerouting priority dstnat + 10;
    iifname "{DEVICE}" ip ttl 1 fib daddr type != local drop comment "else the client hears that there is no route"
  }}
  chain passing {{
    type filter hook forward priority filter - 10;
    iifname "{DEVICE}" ct state invalid drop comment "a late packet would reset its connection"
    iifname "{DEVICE}" ct state new ct status & dnat == 0 drop
    oifname "{DEVICE}" ct state new ct status & dnat == 0 drop
  }}
  chain refused {{
    type filter hook input priority filter - 10;
    iifname "{DEVICE}" icmp type echo-request meta mark set {PICKED:#x} accept comment "nodes try the way to each other"
    iifname "{DEVICE}" ct state new ct status & dnat == 0 drop
  }}
  chain datagrams {{
    type filter hook input priority filter + 10;
    ip daddr {NODES} meta l4proto udp ct status & dnat != 0 update @asked {{ ip saddr . udp sport . udp dport : ip daddr }}
  }}
  chain answers {{
    type filter hook output priority raw - 50;
    meta l4proto udp ip saddr set ip daddr . udp dport . udp sport map @asked comment "else from any address of the node"
  }}
  chain leaving {{
    type nat hook postrouting priority srcnat - 10;
    ip saddr . ip daddr @{Map.CIRCLES} masquerade comment "a node that reaches itself by this one"
    oifname != "lo" ip saddr 127.0.0.0/8 masquerade
    meta mark & {KIND_MASK:#x} == {PICKED:#x} meta iifkind "bridge" masquerade comment "a container, known to its node alone"
  }}
  chain {LEAD} {{
{_LEADS}    drop comment "the maps have just changed; the client's next packet reaches a task"
  }}
  chain fit {{
    type filter hook postrouting priority srcnat + 10;
    oifname "{DEVICE}" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
    oifname "{DEVICE}" iifname != "{DEVICE}" ct direction original ip ttl set {HOPS}
    oifname "{DEVICE}" meta mark set 0 comment "else the tunnel's packets go the way of the reply: in a circle"
  }}
"""
