"""Follows docs/cluster.md: the life of a fourth server, and an upgrade while a customer places orders.

The new release is this checkout with another version and a newer protocol, so the upgrade is really held, and finalizing
it restarts the daemons. `tests/lab/ssh/scenario_handover.py` covers the upgrade from the last release.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm import __version__
from swarm.model.features import VERSION
from tests.lab.journey.customer import Customer
from tests.lab.journey.guide import Guide, at
from tests.lab.journey.page import Step
from tests.lab.journey.reader import SERVERS, Reader
from tests.lab.journey.tutorial import HOST
from tests.lab.servers import get_public_address

NEXT_VERSION = "99.0.0"
MAKE_RELEASE = f"""
sed -i -E 's/^((__)?version(__)?) = .*/\\1 = "{NEXT_VERSION}"/' ~/swarm/pyproject.toml ~/swarm/swarm/__init__.py
sed -i 's/^class Feature(.*/&\\n    NEXT = {VERSION + 1}/' ~/swarm/swarm/model/features.py
"""
GET_ORDER = f"curl -sS https://{HOST}/orders/1"


class Story(Guide):
    def __init__(self, reader: Reader) -> None:
        super().__init__(reader)
        self._customer = Customer(HOST, reader.internet.roots)
        self._boot_id = ""
        self._containers: set[str] = set()

    def follow(self, steps: Sequence[Step]) -> None:
        try:
            super().follow(steps)
        finally:
            self._customer.stop()

    @at("The new server has the same")
    def add_server(self) -> None:
        """Also start a service with enough replicas that the new server gets one."""
        self.run("swarm svc create --name spread --image busybox --replicas 4 --stop-grace-period 1s -- sleep 86400")
        self.reader.add_server("m4")

    @at("the new node serves your routes too")
    def check_route(self) -> None:
        self.expect(f"{GET_ORDER} --resolve {HOST}:443:{get_public_address(self.reader.machines['m4'])}", "apples")

    @at("Tasks move one at a time", "For longer work on a server")
    def check_has_tasks(self) -> None:
        assert self._list_containers("m4")

    @at("Wait until it is listed as")
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @at("After a kernel update")
    def note_boot(self) -> None:
        self._boot_id = self._read_boot_id()

    @at("The command takes one server at a time")
    def check_reboot(self) -> None:
        assert self._read_boot_id() != self._boot_id

    @at("A running job finishes first")
    def check_drained(self) -> None:
        assert not self._list_containers("m4")

    @at("prediction and asks first", "because it deletes the previous program")
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    @at("This removes the node from the cluster")
    def discard_server(self) -> None:
        assert "m4" not in self.run("swarm node ls").split()
        self.reader.lab.power_off("m4")
        self.expect(GET_ORDER, "apples")

    @at("but no login to the cluster")
    def forget_cluster(self) -> None:
        """Leave the workstation as it is for the owner of a cluster that was set up by hand."""
        self.run("rm -r ~/.config/swarm")

    @at("Check out the new release")
    def make_release(self) -> None:
        self.run(MAKE_RELEASE)

    @at("The command installs its own version")
    def start_customer(self) -> None:
        assert NEXT_VERSION in self.reader.last_output
        self._containers = self._list_containers(*SERVERS)
        self._customer.addresses = [get_public_address(self.reader.machines[name]) for name in SERVERS]
        self._customer.start()

    @at("The cluster is now *held*", "When you are satisfied")
    def check_held(self) -> None:
        self._check_nodes(NEXT_VERSION, is_held=True)

    @at("You can deploy as usual")
    def change_state(self) -> None:
        self.reader.machines["m1"].run("echo kept | swarm config create while-held -")

    @at("Each node restarts with its previous program")
    def check_undone(self) -> None:
        self._check_nodes(__version__, is_held=False)
        self.reader.machines["m1"].run("swarm config rm while-held")

    @at("From now on, going back")
    def check_final(self) -> None:
        self._customer.stop()
        self._check_nodes(NEXT_VERSION, is_held=False)
        assert "no upgrade to undo" in self.reader.type_in("swarm cluster upgrade --undo").stdout
        assert self._customer.list_confirmed()
        assert not (failed := self._customer.list_failed()), failed[:5]
        self.reader.machines["m1"].run("swarm svc rm spread")

    def _check_nodes(self, version: str, *, is_held: bool) -> None:
        nodes = self.reader.machines["m1"].run("swarm node ls")
        assert sum("Ready" in row and version in row for row in map(str.split, nodes.splitlines())) == len(SERVERS), (
            nodes
        )
        for name in SERVERS:
            assert ("held-version" in self.reader.machines[name].run("ls /var/lib/swarm")) == is_held, name
        assert self._list_containers(*SERVERS) == self._containers, "a task was replaced"

    def _list_containers(self, *servers: str) -> set[str]:
        return {id for name in servers for id in self.reader.machines[name].run("docker ps --quiet").split()}

    def _read_boot_id(self) -> str:
        return self.reader.machines["m4"].run("cat /proc/sys/kernel/random/boot_id")
