"""The story of docs/monitoring.md. The lab has no Prometheus, so the story scrapes the configured targets itself."""

from __future__ import annotations

import json

import yaml

from swarm.testing.daemons import wait_until
from tests.lab.journey.guide import Guide, at
from tests.lab.journey.reader import PATIENCE_S


class Story(Guide):
    @at("Every manager must be able to reach the URL")
    def check_test_message(self) -> None:
        self._wait_for_message("Alerts reach webhook oncall")

    @at("Your chat shows the failure within seconds")
    def read_alert(self) -> str:
        return self._wait_for_message("FIRING", "stack broken")

    @at("The chat then reports that the alert is resolved")
    def check_resolution(self) -> None:
        self._wait_for_message("RESOLVED", "broken", "the stack was removed")

    @at("To watch the cluster in a browser")
    def interrupt_live_view(self) -> None:
        self.reader.interrupts_next_block = True

    @at("After a few seconds, make a request")
    def wait_for_proxies(self) -> None:
        self.reader.repeats_next_block = True

    @at("but no query strings")
    def check_query_is_not_logged(self) -> None:
        self.expect("curl -sS 'https://shop.example.com/probe?key=hidden'; swarm route logs", "GET /probe 404")
        assert "hidden" not in self.run("swarm route logs")

    @at("Repeat this on the other servers")
    def open_other_ports(self) -> None:
        for number in (2, 3):
            server = self.reader.machines[f"m{number}"]
            containers = server.run("docker ps -q --filter name=shop_")
            server.run(f"swarm stop && swarm up --http 10.0.0.{number}:4280 --detach")
            assert server.run("docker ps -q --filter name=shop_") == containers
        # The blocks that follow reach m1 only if it remembers the setting.
        self.reader.machines["m1"].run("swarm stop && swarm up --detach")
        self.expect("curl -sS https://shop.example.com/orders/1", "apples")
        self.reader.repeats_next_block = True

    @at("Only the leader reports the cluster-wide")
    def scrape_targets(self) -> None:
        server, config = self.reader.machines["m2"], yaml.safe_load(self.run("cat prometheus.yml"))
        (job,) = config["scrape_configs"]
        assert f'job="{job["job_name"]}"' in server.run(f"cat ~/{config['rule_files'][0]}")
        assert json.loads(server.run("cat ~/swarm-dashboard.json"))["panels"]
        pages = [server.run(f"curl -fsS http://{it}/metrics") for it in job["static_configs"][0]["targets"]]
        assert all("swarm_node_ready" in page for page in pages)
        assert sum('swarm_service_tasks_running{service="shop_web"}' in page for page in pages) == 1

    def _wait_for_message(self, *parts: str) -> str:
        """Wait until a message in the chat has all the parts, and return all messages."""
        chat = self.reader.internet.chat
        wait_until(lambda: any(all(it in text for it in parts) for text in chat), f"the chat shows {parts}", PATIENCE_S)
        return "\n".join(chat)
