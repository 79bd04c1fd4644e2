"""Defines typical firewall configurations, which block everything except what `docs/install.md` requires.

Each is a shell script, keyed by machine name, that runs before the machine's engine starts.
"""

from __future__ import annotations

import re
from pathlib import Path

NODES = "10.0.0.0/25"
"""The subnet of the nodes. The outside client's address is not in it."""
PAGE = Path(__file__).parents[3] / "docs/install.md"


def build_nftables_config(page: str) -> str:
    """Return an nftables configuration that drops by default and contains the page's rules verbatim."""
    (rules,) = re.findall(r"^# swarm.nft\n(chain input \{.*?)^```", page, re.MULTILINE | re.DOTALL)
    for hook in ("input", "forward"):
        head = f"chain {hook} {{\n"
        rules = rules.replace(
            head, f'{head}    type filter hook {hook} priority 0; policy drop;\n    iifname "lo" accept\n'
        )
    return f"table inet filter {{\n{rules.replace('10.0.0.0/24', NODES)}}}\n"


BEFORE = {
    "ufw": f"""
ufw allow proto tcp from {NODES} to any port 4242,4243
ufw allow proto udp from {NODES} to any port 4789,4242,4243
ufw --force enable
""",
    "firewalld": f"""
mkdir -p /run/dbus && dbus-daemon --system && firewalld
until firewall-cmd --state; do sleep 0.2; done
firewall-cmd --permanent --zone=trusted --add-source={NODES}
firewall-cmd --permanent --zone=trusted --add-interface=swarm-wg0 --add-interface=swarm-wg1
firewall-cmd --reload
""",
    "legacy": """
update-alternatives --set iptables /usr/sbin/iptables-legacy
update-alternatives --set ip6tables /usr/sbin/ip6tables-legacy
""",
    "nftables": f"""
nft -f - <<'END'
{build_nftables_config(PAGE.read_text())}END
""",
}
