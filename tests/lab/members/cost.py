"""Measures what `examples/postgres-ha` costs beside one PostgreSQL.

The same cluster runs both, under the site's light traffic. The client is on another server than the primary or the single
database, and commits one small row at a time. The lab's disks do not wait for a flush and its network has no distance, so
this shows only the cost in processing. Memory is the proportional set size of all processes in a server's containers.
"""

from __future__ import annotations

import re
import statistics

from tests.lab.images import build_postgres
from tests.lab.machines import Node
from tests.lab.members.databases import PostgresSite

ROUNDS, ROUND_S = 3, 4
_SUM_MEMORY = """
for id in $(docker ps --quiet --filter name=^{service}); do docker top $id -o pid | tail -n +2; done |
    while read pid; do cat /proc/$pid/smaps_rollup; done | awk '/^Pss:/ {{sum += $2}} END {{print sum + 0}}'
"""


def measure_memory_mb(node: Node, service: str) -> int:
    return int(node.run(_SUM_MEMORY.format(service=service))) // 1024


def measure_commits(node: Node, host: str, clients: int) -> float:
    """Return the commits per second."""
    script = f"""
        export PGHOST={host} PGUSER=shop PGPASSWORD=$(cat /run/secrets/db-password)
        psql -c 'create table if not exists bench (n int)'
        echo 'insert into bench values (1)' | /usr/lib/postgresql/17/bin/pgbench -n -f - -c {clients} -T {ROUND_S}
    """
    container = node.run("docker ps --quiet --filter name=^bench")
    return float(re.findall(r"tps = ([\d.]+)", node.run("docker", "exec", container, "sh", "-c", script))[0])


def print_cost(site: PostgresSite) -> None:
    primary, client = site.find_primary(), site.list_standbys()[0]
    primary.load_images(build_postgres())
    create = (
        "swarm svc create --no-resolve-image --network shop_default --secret src=shop_db-password,target=db-password"
    )
    variables = "-e POSTGRES_USER=shop -e POSTGRES_PASSWORD_FILE=/run/secrets/db-password"
    try:
        site.run(f"{create} --name single --constraint node.hostname=={primary.name} --image postgres:17 {variables}")
        site.run(
            f"{create} --name bench --init --constraint node.hostname=={client.name} --image debian:13-slim -- sleep 1h"
        )
        for node in site.nodes:
            sizes = {service: measure_memory_mb(node, service) for service in ("shop_pg", "shop_db", "single")}
            print(f"memory on {node.name}, in MB: {sizes}")
        for clients in (1, 8):
            rates: dict[str, list[float]] = {"single": [], "db": []}
            for _ in range(ROUNDS):
                for host, measured in rates.items():
                    measured.append(measure_commits(client, host, clients))
            for host, measured in rates.items():
                rate, spread = statistics.median(measured), f"{min(measured):.0f} to {max(measured):.0f}"
                print(
                    f"{host}, {clients} clients: {rate:.0f} commits/s ({spread}), {1000 * clients / rate:.2f} ms each"
                )
    finally:
        site.run("swarm svc rm --yes single bench")
