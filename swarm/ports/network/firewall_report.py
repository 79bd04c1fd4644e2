"""Reads a host's firewall rules, for `plan/firewalls`. It is a shell script, because `swarm setup` runs it on servers that
have no Python yet.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.addresses.published_ports import MESH_TABLE_NAME
from swarm.plan.firewalls.denials import HostFirewalls
from swarm.plan.firewalls.facts import Denial, InboundPort
from swarm.ports import threads
from swarm.ports.network.tools import start_tool

FIREWALL_SCRIPT = rf"""
set +e
exec 2>/dev/null
PATH=$PATH:/usr/sbin:/sbin
label() {{ awk -v key="$1" '{{ print key, $0 }}'; }}
ip -o address show up scope global | label address
{{ ip -o -4 route show default; ip -o -6 route show default; }} | label route
for tool in iptables ip6tables; do
    case $($tool --version) in
    *nf_tables*) modern=$tool legacy=$tool-legacy ;;
    *) modern=$tool-nft legacy=$tool ;;
    esac
    $modern-save -t filter | label $modern
    # Listing a legacy table would create it.
    grep -qsx filter /proc/net/${{tool%tables}}_tables_names && $legacy-save -t filter | label $legacy
done
for file in /etc/iptables/rules.v4 /etc/iptables/rules.v6 /etc/sysconfig/iptables /etc/sysconfig/ip6tables; do
    label $file <$file
done
nft list tables | while read -r _ family table; do
    case "$family $table" in "ip {MESH_TABLE_NAME}" | "ip nat" | bridge* | netdev* | arp*) continue ;; esac
    nft --terse list table $family "$table" | awk '/flags.*dormant/ {{ exit }} /hook input/ {{ print; exit }}' | grep -q . &&
        nft --json list table $family "$table" | label "nftables $family $table"
done
ss -Htn state connected | awk -v ports=" $* " '{{ sub(".*:", "", $4); sub(":[0-9]*$", "", $5) }}
    index(ports, " " $4 " ") && !seen[$4 $5]++ && count++ < 1000 {{ print "client", $4, $5 }}'
exit 0
"""
"""Prints `KEY VALUE` lines, and changes nothing. The arguments are the TCP ports whose recent clients it lists. Without
root, it prints no rules.
"""


async def find_firewall_denials(ports: Sequence[InboundPort]) -> tuple[Denial, ...]:
    """Return those of the ports that this host's firewalls close. May raise `LinkError`."""
    numbers = sorted({str(port.number) for port in ports})
    result = await start_tool(["/bin/sh", "-c", FIREWALL_SCRIPT, "sh", *numbers], capture_stdout=True)
    report = result.stdout.decode(errors="replace")
    return await threads.run_sync(lambda: tuple(HostFirewalls(report).find_denials(ports)), abandon_on_cancel=True)
