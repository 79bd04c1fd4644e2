"""The story of docs/recovery.md. It causes each loss in turn, and checks that the site and the login work afterward."""

from __future__ import annotations

import json
import re
import time

from swarm.testing.daemons import wait_until
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.page import parse_blocks, read_page
from tests.lab.journey.reader import HOST, PATIENCE_S
from tests.lab.servers import get_public_address
from tests.lab.trees import Tree

PASSWORD = "YOUR-BACKUP-PASSWORD"
DELETE_ORDER = "swarm exec shop_db -- psql -U shop -c 'delete from orders where id = 1'"


class Story(Guide):
    @occurs(7)
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @occurs(4)
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    def confirm_twice(self) -> None:
        self.reader.answers = ["y", "y"]

    def enter_password(self) -> None:
        self.reader.answers = [PASSWORD]

    @occurs(2)
    def check_order(self) -> None:
        self.expect(f"curl -fsS https://{HOST}/orders/1", "apples")

    @occurs(2)
    def lose_order(self) -> None:
        self.run(f"swarm volume backup shop_pgdata; {DELETE_ORDER}")

    def lose_volume(self) -> None:
        self._wait_for_new_copy()
        self.run("swarm svc scale shop_db=0")
        containers = "docker ps --all --quiet --filter volume=shop_pgdata"
        self.reader.machines["m3"].run(f"{containers} | xargs -r docker rm --force; docker volume rm shop_pgdata")
        self.run("swarm svc scale shop_db=1 --detach")

    def choose_copy(self) -> None:
        self.reader.placeholders["COPY-DIRECTORY"] = re.findall(r"(m\d:\S+) +replica", self.reader.last_output)[0]

    def lose_server(self) -> None:
        self.run("swarm volume move shop_pgdata m3")
        self._wait_for_new_copy()
        self._power_off("m3")
        self.reader.set_records(["m1", "m2"])

    def add_replacement(self) -> None:
        self._add_servers("m4")

    def check_replacement(self) -> None:
        self._check_cluster("m1", "m2", "m4")

    def lose_quorum(self) -> None:
        """Lose the database too, with no copy on the survivor."""
        self.run("swarm volume update shop_pgdata --copies 0; swarm volume move shop_pgdata m2")
        self._power_off("m2", "m4")
        self.reader.set_records(["m1"])

    def add_managers(self) -> None:
        self._add_servers("m5", "m6")

    def check_managers(self) -> None:
        self._check_cluster("m1", "m5", "m6")

    def lose_cluster(self) -> None:
        self.run("swarm volume update shop_pgdata --copies 1; swarm backup-target backup offsite")
        self._power_off("m1", "m5", "m6")
        self.reader.add_server("m7", Tree.EMPTY)

    def point_records(self) -> None:
        self.reader.set_records(["m7"])

    def add_last_servers(self) -> None:
        self._add_servers("m8", "m9")

    def check_recovered_cluster(self) -> None:
        self._check_cluster("m7", "m8", "m9")
        assert "is in offsite" in self.run("swarm volume backup shop_pgdata")

    def lose_login(self) -> None:
        self.run("rm -r ~/.config/swarm; ! swarm node ls")

    def store_password(self) -> None:
        """Keep the new password, with which the rehearsal opens the earlier backups."""
        self.reader.placeholders[PASSWORD] = re.findall(r"Store this .*\n(\S+)\n", self.reader.last_output)[0]

    def prepare_spare_server(self) -> None:
        """Follow the linked section with the spare server's address."""
        address = get_public_address(self.reader.add_server("m10"))
        section = read_page("recovery").split("### Prepare the new server")[1].split("###")[0]
        self.reader.follow(parse_blocks(section.replace("203.0.113.7", address)))
        self.enter_password()

    def check_real_cluster(self) -> None:
        self._check_cluster("m7", "m8", "m9")

    def _add_servers(self, *names: str) -> None:
        for name in names:
            self.reader.add_server(name)

    def _power_off(self, *names: str) -> None:
        for name in names:
            self.reader.lab.power_off(name)

    def _check_cluster(self, *names: str) -> None:
        """Check from the workstation that exactly these servers are the managers, and that each serves the order."""
        self.reader.set_records(names)
        nodes = self.run("swarm node ls")
        assert sorted(re.findall(r"(m\d+) +Ready +(?:Leader|Reachable)", nodes)) == sorted(names), nodes
        assert "Down" not in nodes, nodes
        for name in names:
            address = get_public_address(self.reader.machines[name])
            self.expect(f"curl -fsS --resolve {HOST}:443:{address} https://{HOST}/orders/1", "apples")

    def _wait_for_new_copy(self) -> None:
        began_at = time.time()

        def has_new_copy() -> bool:
            (volume,) = json.loads(self.reader.machines["m1"].run("swarm volume inspect shop_pgdata --format json"))
            return any(it["role"] == "replica" and it["snapshot_at"] > began_at for it in volume["directories"])

        self.run("swarm volume update shop_pgdata --copy-every 10s")
        wait_until(has_new_copy, "the volume has a new copy", PATIENCE_S)
        self.run("swarm volume update shop_pgdata --copy-every 1m")
