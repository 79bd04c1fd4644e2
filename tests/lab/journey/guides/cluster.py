"""Follows docs/cluster.md: the life of a fourth server, and an upgrade while a customer places orders.

The new release is this checkout with another version and a newer protocol, so the upgrade is really held, and finalizing
it restarts the daemons. `tests/lab/ssh` covers the upgrade from the last release.
"""

from __future__ import annotations

from swarm import __version__
from swarm.model.features import VERSION
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.reader import HOST, SERVERS, Reader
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
        self._boot_id = ""
        self._containers: set[str] = set()

    def add_server(self) -> None:
        """Also start a service with enough replicas that the new server gets one."""
        self.run("swarm svc create --name spread --image busybox --replicas 4 --stop-grace-period 1s -- sleep 86400")
        self.reader.add_server("m4")

    def check_route(self) -> None:
        self.expect(f"{GET_ORDER} --resolve {HOST}:443:{get_public_address(self.reader.machines['m4'])}", "apples")

    @occurs(2)
    def check_has_tasks(self) -> None:
        assert self._list_containers("m4")

    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    def note_boot(self) -> None:
        self._boot_id = self._read_boot_id()

    def check_reboot(self) -> None:
        assert self._read_boot_id() != self._boot_id

    def check_drained(self) -> None:
        assert not self._list_containers("m4")

    @occurs(2)
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    def discard_server(self) -> None:
        assert "m4" not in self.run("swarm node ls").split()
        self.reader.lab.power_off("m4")
        self.expect(GET_ORDER, "apples")

    def forget_cluster(self) -> None:
        """Leave the workstation as it is for the owner of a cluster that was set up by hand."""
        self.run("rm -r ~/.config/swarm")

    def make_release(self) -> None:
        self.run(MAKE_RELEASE)

    def start_customer(self) -> None:
        assert NEXT_VERSION in self.reader.last_output
        self._containers = self._list_containers(*SERVERS)
        self.start_orders()

    @occurs(2)
    def check_held(self) -> None:
        self._check_nodes(NEXT_VERSION, is_held=True)

    def change_state(self) -> None:
        self.reader.machines["m1"].run("echo kept | swarm config create while-held -")

    def check_undone(self) -> None:
        self._check_nodes(__version__, is_held=False)
        self.reader.machines["m1"].run("swarm config rm while-held")

    def check_final(self) -> None:
        self.stop_orders()
        self._check_nodes(NEXT_VERSION, is_held=False)
        assert "no upgrade to undo" in self.reader.type_in("swarm cluster upgrade --undo").stdout
        assert self.ledger.list_confirmed()
        assert not (failed := self.ledger.list_failed()), failed[:5]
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
