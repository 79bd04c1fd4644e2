"""The two databases under the application: `examples/postgres-ha`, and plain etcd, which shows that `x-members` is general."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.images import POSTGRES_HA
from tests.lab.machines import Node
from tests.lab.members.sites import FAILOVER_S, HANDOVER_S, Site

APPLICATION = Path(__file__).with_name("app")
ETCDCTL = (
    "etcdctl",
    "--endpoints=https://pg-1:2379,https://pg-2:2379,https://pg-3:2379",
    "--cacert=/run/member/tls.crt",
    "--cert=/run/member/tls.crt",
    "--key=/run/member/tls.key",
)


class PostgresSite(Site):
    service, dockerfile = "shop_pg", "postgres-ha/Dockerfile"

    def install(self) -> None:
        shutil.copytree(APPLICATION, self.project)
        shutil.copytree(POSTGRES_HA, self.project / "postgres-ha")
        self.run(re.findall(r"^```sh\n(.*?)^```", (POSTGRES_HA / "README.md").read_text(), re.M | re.S)[0])

    def query(self, node: Node, statement: str) -> list[str]:
        """Return the rows that a member answers with, or none if it fails."""
        return self.run_in_member(node, "psql", "-Atc", statement, "shop").stdout.splitlines()

    def read_start(self) -> float:
        """Return when the primary's server process started."""
        return float(self.query(self.find_primary(), "select extract(epoch from pg_postmaster_start_time())")[0])

    def is_primary(self, node: Node) -> bool:
        return self.query(node, "select pg_is_in_recovery()") == ["f"]

    def is_ready(self, node: Node) -> bool:
        return not self.run_in_member(node, "sh", "/recipe/bin/ready.sh").returncode

    def is_whole(self) -> bool:
        synchronous = "select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'"
        return any(self.query(node, synchronous) == ["2"] for node in self.nodes) and super().is_whole()

    def list_stored(self, node: Node) -> list[str]:
        return self.query(node, "select item from items")

    def lead_from(self, node: Node) -> None:
        name = f"pg-{self.get_slot(node)}"
        if self.find_primary() != node:
            with self.expect_gaps(HANDOVER_S):
                self.run_in_member(node, "patronictl", "switchover", "--force", "--candidate", name)
                self.wait_until_whole()
        assert self.find_primary() == node
        member_id = re.findall(rf"(\w+), started, {name},", self.run_in_member(node, *ETCDCTL, "member", "list").stdout)
        self.run_in_member(node, *ETCDCTL, "move-leader", *member_id).check_returncode()

    @contextmanager
    def hold_back(self, node: Node) -> Iterator[None]:
        primary, address = self.find_primary(), self.run_in_member(node, "hostname", "-i").stdout.split()[0]
        edit, network = ("sed", "-i", "/data/postgres/pg_hba.conf", "-e"), f"{address.rpartition('.')[0]}.0/24"
        self.run_in_member(primary, *edit, f"1i host replication all {network} reject").check_returncode()
        self.query(primary, "select pg_reload_conf()")
        self.query(
            primary, f"select pg_terminate_backend(pid) from pg_stat_replication where client_addr = '{address}'"
        )
        try:
            yield
        finally:
            self.run_in_member(primary, *edit, "/reject/d")
            self.query(primary, "select pg_reload_conf()")


class EtcdSite(Site):
    service, dockerfile = "shop_kv", "etcd/Dockerfile"
    hold_back_gap_s = FAILOVER_S  # The member is partitioned, and its clients wait until its health check fails.

    def install(self) -> None:
        shutil.copytree(APPLICATION, self.project)
        shutil.copy(self.project / "etcd/compose.yaml", self.project)
        self.deploy()

    def is_primary(self, node: Node) -> bool:
        return "etcd_server_is_leader 1" in self.run_in_member(node, "curl", "-s", "localhost:2379/metrics").stdout

    def is_ready(self, node: Node) -> bool:
        return not self.run_in_member(node, "etcdctl", "--command-timeout=2s", "endpoint", "health").returncode

    def list_stored(self, node: Node) -> list[str]:
        return self.run_in_member(node, "etcdctl", "get", "", "--prefix", "--keys-only").stdout.split()

    def lead_from(self, node: Node) -> None:
        members = self.run_in_member(node, "etcdctl", "member", "list").stdout
        member_id = re.findall(rf"(\w+), started, kv-{self.get_slot(node)},", members)
        self.run_in_member(self.find_primary(), "etcdctl", "move-leader", *member_id).check_returncode()

    @contextmanager
    def hold_back(self, node: Node) -> Iterator[None]:
        rules = "chain input { type filter hook prerouting priority 0; tcp dport 2380 drop; }"
        node.run("nft -f -", stdin=f"table bridge held {{ {rules}; }}\n".encode())
        try:
            yield
        finally:
            node.run("nft delete table bridge held")
