"""Follows docs/install.md: one cluster from `swarm setup`, and another that is set up by hand and dissolved."""

from __future__ import annotations

from tests.lab.journey.guide import Guide
from tests.lab.journey.reader import SERVERS
from tests.lab.servers import get_public_address
from tests.lab.trees import Tree

BY_HAND = ("m4", "m5")
DEFAULT_DENY = """table inet own {
chain input { type filter hook input priority 0; policy drop; iifname "lo" accept; tcp dport { 22, 80, 443 } accept; }
chain forward { type filter hook forward priority 0; policy drop; }
}
"""
PROBE = "curl -sS --max-time 3 http://{}:8080"
PAGE_TITLE = "Directory listing"


class Story(Guide):
    def close_firewalls(self) -> None:
        rules = f"{DEFAULT_DENY}table inet own {{\n{self.run('cat swarm.nft')}\n}}\n"
        for name in SERVERS:
            self.reader.machines[name].run("nft -f -", stdin=rules.encode())
        self.expect("swarm doctor", "all is well")

    def publish_port(self) -> None:
        self.run("swarm svc create --name open --image python:3.15-slim --publish 8080:8000 -- python -m http.server")
        for name in SERVERS:
            self.expect(PROBE.format(get_public_address(self.reader.machines[name])), PAGE_TITLE)

    def check_restriction(self) -> None:
        for name in SERVERS:
            server = self.reader.machines[name]
            assert self.reader.type_in(PROBE.format(get_public_address(server))).returncode, f"{name} is still open"
            self.expect(PROBE.format(server.address), PAGE_TITLE)

    def add_servers(self) -> None:
        for name in BY_HAND:
            address = get_public_address(self.reader.add_server(name, Tree.EMPTY))
            self.run(f"tar -c -C ~ swarm | ssh root@{address} tar -x --no-same-owner")

    def check_second_cluster(self) -> None:
        nodes = self.run("swarm node ls")
        assert nodes.count(" Ready") == nodes.count("docker") == len(BY_HAND), nodes
        for name in BY_HAND:
            self.reader.machines[name].run("systemctl is-active swarm && systemctl is-enabled swarm")

    def check_removal(self) -> None:
        for name in BY_HAND:
            self.reader.machines[name].run("! command -v swarm && test ! -e /var/lib/swarm/raft && docker info")
