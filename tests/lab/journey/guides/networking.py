"""Checks what docs/networking.md claims, and returns the shop to the tutorial's settings at the end."""

from __future__ import annotations

import shlex

from tests.dataplane.https import PrivateCa
from tests.lab.balancer import HEALTH_PATH
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.reader import SERVERS, WORKSTATION
from tests.lab.servers import get_public_address


class Story(Guide):
    @property
    def addresses(self) -> list[str]:
        return [get_public_address(self.reader.machines[name]) for name in SERVERS]

    def save_compose_file(self) -> None:
        self.run("cp compose.yaml ~/before-networking.yaml")

    def add_wiki_records(self) -> None:
        self.reader.set_records(host="wiki.example.com")

    def check_route(self) -> None:
        for address in self.addresses:
            self._expect_status(f"--resolve wiki.example.com:443:{address} https://wiki.example.com", 200)
        self._expect_status("http://wiki.example.com", 308)

    def add_www_records(self) -> None:
        self.reader.set_records(host="www.example.com")

    def check_canary_share(self) -> None:
        # Only the canary serves /usr, and therefore has /local.
        statuses = self.run("curl -sS -o /dev/null -w '%{http_code} ' 'https://wiki.example.com/local/?[1-200]'")
        assert 0 < statuses.split().count("200") < 60, statuses

    def check_login_is_required(self) -> None:
        self._expect_status("https://wiki.example.com", 401)
        self._expect_status("https://shop.example.com/help/", 404)

    def check_maintenance(self) -> None:
        self._expect_status("https://shop.example.com", 503)

    @occurs(3)
    def check_all_nodes_serve(self) -> None:
        for address in self.addresses:
            self._expect_status(f"--resolve shop.example.com:443:{address} https://shop.example.com", 200)

    def save_certificate(self) -> None:
        for name, text in zip(("chain.pem", "key.pem"), PrivateCa().issue("*.intranet.example.com"), strict=True):
            self.run(f"printf %s {shlex.quote(text)} >{name}")

    def check_health_over_https(self) -> None:
        self._expect_status(f"--insecure https://{self.addresses[0]}{HEALTH_PATH}", 200)

    def check_proxy_protocol(self) -> None:
        """A host that admits only the workstation is reachable through the load balancer."""
        self.reader.set_balancer(proxy_protocol=True)
        client = get_public_address(self.reader.machines[WORKSTATION])
        route = f"client.example.com:8000,tls=off,allow={client}/32"
        self.run(
            f"swarm svc create --name client --route {route} --init --image python:3.15-slim -- python -m http.server"
        )
        self._expect_status("--header 'Host: client.example.com' http://shop.example.com", 200)
        self._expect_status("https://shop.example.com", 200)
        self.run("swarm svc rm client")
        self.reader.remove_balancer()
        self.reader.set_records()

    def check_ingress_nodes(self) -> None:
        self.expect(f'curl -s http://{self.addresses[2]}{HEALTH_PATH} || echo "exit code $?"', "exit code 7")
        for address in self.addresses[:2]:
            self._expect_status(f"http://{address}{HEALTH_PATH}", 200)

    def check_published_port(self) -> None:
        for address in self.addresses:
            self._expect_status(f"http://{address}:8090", 200)
        client = self.run(f"curl -sS -o /dev/null -w '%{{local_ip}}' http://{self.addresses[0]}:8090")
        self.expect("swarm svc logs shop_downloads", client)

    def check_names(self) -> None:
        script = "import socket, sys; [print(*socket.gethostbyname_ex(name)[2]) for name in sys.argv[1:]]"
        output = self.run(f"swarm exec shop_wiki -- python -c '{script}' web shop_web tasks.shop_web shop_web.2")
        short, full, tasks, slot = (set(line.split()) for line in output.splitlines())
        assert short == full and full.isdisjoint(tasks) and slot < tasks, output

    def check_address_pool(self) -> None:
        self.run("swarm network create from-pool")
        self.expect("swarm network inspect from-pool", "172.24.0.0/20")
        self.run("swarm network rm from-pool")

    def restore_shop(self) -> None:
        self.run("swarm cluster update --default-addr-pool default --trusted-proxies none --no-proxy-protocol")
        self.run("swarm stack rm billing --yes")
        self.run("mv ~/before-networking.yaml compose.yaml; swarm stack deploy shop --prune --yes")
        self.check_all_nodes_serve()

    def _expect_status(self, arguments: str, status: int) -> None:
        self.expect(f"curl -sS -o /dev/null -w 'status %{{http_code}}' {arguments}", f"status {status}")
