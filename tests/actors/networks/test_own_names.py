"""Starting tasks reach themselves and each other by name, and a container name is an alias. Tested from the store to the
DNS reply.
"""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.executors.docker.cluster_networks.dns_clients import DnsClientCache, parse_dns_client
from swarm.executors.docker.config import LABEL_SERVICE_NAME, LABEL_TASK_ID, LABEL_TASK_NAME
from swarm.model.health import FailedProbe, ProbeStage
from swarm.model.specs.confinement import Confinement
from swarm.plan.networks.names import NameTable, NetworkChange
from swarm.plan.networks.own_names import list_checked_names
from swarm.testing.doubles.dns_client import AAAA, A
from tests.actors.networks.test_stack_isolation import Client, Member, build_table

API = Member("shop_api", 10, {"proxy": ("api", "backend")}, "shop", numbers={"proxy": 5}, container_name="shop-api")
NEW = evolve(API, host=11, is_running=False, hostname="box", address_ipv6="fd00::11")
DB = Member("shop_db", 20, {"proxy": ("db",)}, "shop", numbers={"proxy": 6}, container_name="blog_postgres")
VIP, OLD_ADDRESS, NEW_ADDRESS, DB_VIP = "10.2.0.5", "10.2.7.10", "10.2.7.11", "10.2.0.6"
EARLY, OVERDUE = FailedProbe("exit code 1"), FailedProbe("exit code 1", ProbeStage.OVERDUE)
OWN_NAMES = ["api", "API", "shop_api", "backend", "shop-api", "api.proxy", "api.1", "box"]


def inspect(member: Member, check: str = "", slot: str = "1") -> dict[str, Any]:
    """Return the engine's description of a member's container."""
    name = f"{member.name}.{slot}.{member.task_id}"
    return {
        "Id": f"container{member.host}",
        "State": {"Status": "running"},
        "HostConfig": {},
        "Config": {
            "Hostname": member.hostname,
            "Labels": {LABEL_TASK_ID: member.task_id, LABEL_TASK_NAME: name, LABEL_SERVICE_NAME: member.name},
            "Healthcheck": {"Test": ["CMD-SHELL", check]} if check else None,
        },
        "NetworkSettings": {
            "Networks": {"swarm-2": {"IPAddress": f"10.2.7.{member.host}", "GlobalIPv6Address": member.address_ipv6}}
        },
    }


def serve(*members: Member) -> NameTable:
    table = build_table(*members)
    table.set_served_vips(frozenset({VIP, DB_VIP}))
    return table


async def ask(
    table: NameTable, member: Member, name: str, check: str = "", slot: str = "1", type: int = A
) -> list[str]:
    task = parse_dns_client(inspect(member, check, slot)).task
    return list((await Client(table, member.stack, "proxy", host=member.host, task=task).ask(name, type)).addresses)


@pytest.mark.parametrize("name", OWN_NAMES)
@pytest.mark.parametrize("others", [(), (API,)], ids=["alone", "beside a replica"])
async def test_starting_task_reaches_itself(name: str, others: tuple[Member, ...]) -> None:
    table = serve(*others, NEW)
    assert await ask(table, NEW, name, "/check.sh") == [NEW_ADDRESS]
    assert await ask(table, NEW, name, "/check.sh", type=AAAA) == ["fd00::11"]


@pytest.mark.parametrize("name", ["api", "shop-api", "tasks.api", "api.1"])
async def test_running_clients_never_get_a_starting_task(name: str) -> None:
    assert set(await ask(serve(evolve(NEW, probe=OVERDUE), DB), DB, name)) <= {VIP}


async def test_running_task_gets_itself_only_for_the_name_in_its_check() -> None:
    table = serve(API, evolve(NEW, is_running=True))
    assert await ask(table, API, "api", "wget http://api:80/backend") == [OLD_ADDRESS]
    assert await ask(table, API, "backend", "wget http://api:80/backend") == [VIP]


async def test_stopping_task_still_reaches_the_other_replicas() -> None:
    table = serve(API, evolve(NEW, is_running=True))
    table.apply_change(NetworkChange("proxy", gone=(API.task_id,)))
    assert await ask(table, API, "api", "/check.sh") == [VIP]


async def test_starting_task_still_finds_the_peers_that_it_joins() -> None:
    assert await ask(serve(API, NEW), NEW, "tasks.api", "/check.sh") == [OLD_ADDRESS]
    assert await ask(serve(API, NEW), NEW, "api") == [VIP], "it has no health check"
    assert await ask(serve(evolve(API, numbers={}), NEW), NEW, "api", "/check.sh") == [OLD_ADDRESS]
    assert DB_VIP in await ask(serve(NEW, evolve(DB, aliases={"proxy": ("backend",)})), NEW, "backend", "/check.sh")


async def test_one_off_task_is_not_its_service() -> None:
    assert await ask(serve(NEW), NEW, "api", slot="run") == [VIP]


@pytest.mark.parametrize("name", ["db", "blog_postgres"])
@pytest.mark.parametrize(
    ("own", "other", "expected"),
    [(OVERDUE, EARLY, "10.2.7.20"), (EARLY, OVERDUE, DB_VIP), (OVERDUE, None, DB_VIP)],
)
async def test_only_an_overdue_task_reaches_a_starting_service(
    name: str, own: FailedProbe, other: FailedProbe | None, expected: str
) -> None:
    assert await ask(serve(evolve(NEW, probe=own), evolve(DB, probe=other)), NEW, name, "/check.sh") == [expected]


async def test_sidecar_check_tests_the_task_whose_address_it_shares() -> None:
    engine: Any = None  # Any call to the engine would fail.
    cache = DnsClientCache(engine)
    cache.remember(inspect(API, "/check.sh"))
    cache.remember({**inspect(DB, "nc -z api 80"), "HostConfig": {"NetworkMode": "container:container10"}})
    client = await cache.find(2, OLD_ADDRESS)
    assert client is not None and client.task is not None
    assert serve(API).find_own_addresses("proxy", "api", client.task) == (OLD_ADDRESS,)


@pytest.mark.parametrize(
    ("command", "is_named"),
    [
        ("curl -f http://API:8000/health", True),
        ("curl http://user:pw@api/", True),
        ("pg_isready --host=api", True),
        ("echo >/dev/tcp/api/80", True),
        ("curl localhost/api", False),
        ("pg_isready -U api -d api", False),
        ("/usr/bin/api health", False),
        ("curl my-api api.example.com", False),
    ],
)
def test_host_names_in_a_check(command: str, is_named: bool) -> None:
    assert ("api" in list_checked_names(["CMD-SHELL", command])) is is_named


async def resolve(table: NameTable, stack: str, name: str) -> list[str]:
    return list((await Client(table, stack, "proxy").ask(name)).addresses)


@pytest.mark.parametrize("name", ["postgres", "blog_postgres", "db.supabase"])
@pytest.mark.parametrize("is_confined", [False, True])
async def test_two_stacks_from_one_file_keep_their_own_container_name(name: str, is_confined: bool) -> None:
    members = [
        Member(f"{stack}_postgres", host, {"proxy": ()}, stack, Confinement(stack) if is_confined else None)
        for stack, host in (("blog", 1), ("staging", 2))
    ]
    production, staging = (evolve(member, container_name=name) for member in members)
    table = build_table(production, staging)
    assert await resolve(table, "blog", name) == ["10.2.7.1"]
    assert await resolve(table, "staging", name) == ["10.2.7.2"]
    assert await resolve(build_table(production, evolve(staging, is_running=False)), "staging", name) == []
    assert "10.2.7.2" not in await resolve(table, "other", name)


async def test_other_stacks_get_a_container_name_that_nothing_else_has() -> None:
    assert await resolve(serve(API), "edge", "shop-api") == [VIP]
    alias = Member("blog_api", 30, {"proxy": ("shop-api",)}, "blog")
    assert await resolve(serve(API, alias), "edge", "shop-api") == ["10.2.7.30"]
    assert VIP not in await resolve(serve(evolve(API, container_name="wiki")), "edge", "wiki")
    assert await resolve(serve(evolve(API, confinement=Confinement("shop"))), "edge", "shop-api") == []
