"""The story of docs/monitoring.md. The lab has no Prometheus, so the story scrapes the configured targets itself."""

from __future__ import annotations

import json

import yaml

from tests.lab.journey.guide import Guide


class Story(Guide):
    def check_test_message(self) -> None:
        self.wait_for_message("Alerts reach webhook oncall")

    def read_alert(self) -> str:
        return self.wait_for_message("FIRING", "stack broken")

    def check_resolution(self) -> None:
        self.wait_for_message("RESOLVED", "broken", "the stack was removed")

    def interrupt_live_view(self) -> None:
        self.reader.interrupts_next_block = True

    def wait_for_proxies(self) -> None:
        self.reader.repeats_next_block = True

    def check_query_is_not_logged(self) -> None:
        self.expect("curl -sS 'https://shop.example.com/probe?key=hidden'; swarm route logs", "GET /probe 404")
        assert "hidden" not in self.run("swarm route logs")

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

    def scrape_targets(self) -> None:
        server, config = self.reader.machines["m2"], yaml.safe_load(self.run("cat prometheus.yml"))
        (job,) = config["scrape_configs"]
        assert f'job="{job["job_name"]}"' in server.run(f"cat ~/{config['rule_files'][0]}")
        assert json.loads(server.run("cat ~/swarm-dashboard.json"))["panels"]
        pages = [server.run(f"curl -fsS http://{it}/metrics") for it in job["static_configs"][0]["targets"]]
        assert all("swarm_node_ready" in page for page in pages)
        assert sum('swarm_service_tasks_running{service="shop_web"}' in page for page in pages) == 1
