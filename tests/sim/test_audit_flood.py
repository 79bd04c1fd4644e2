"""Tests that a user without the admin role cannot evict recent records from the audit log."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from swarm.actors.exec.exec import ExecRelay
from swarm.executors.exec import FileCopySpec
from swarm.model.audit import AuditResult, Retention
from swarm.model.states import FileKind
from swarm.model.store import audit_table
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.users import RenewLogin
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.test_audit import ASK_S, build_spec, read_log

LIMIT = 15


@pytest.mark.parametrize("action", ["task.copy-out", "secret.create"])
def test_flooding_deployer_is_refused_and_evicts_nothing(monkeypatch: pytest.MonkeyPatch, action: str) -> None:
    async def run(*arguments: object) -> None:
        pass

    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await world.ask("m1", CreateService(build_spec("shop_web")))
        accepted, refusals = [], []
        for name, access, stacks, count in (
            ("ada", UserRole.ADMIN, (), 10),
            ("anna", UserRole.DEPLOYER, ("shop",), 2 * LIMIT),
        ):
            laptop = await log_in(world, name, access, *stacks)
            await trio.sleep(1)  # until the follower knows the login
            async with laptop.link("m2") as link:
                for number in range(count):
                    try:
                        if action == "secret.create":
                            await link.ask(CreateFile(FileKind.SECRET, f"shop_{name}{number}", b"x"), timeout_s=ASK_S)
                        else:
                            async with link.stream(RunExec("shop_web", FileCopySpec(f"/{number}"), "s")) as inlet:
                                assert [item async for item in inlet] == []
                        accepted.append(f"@{name}")
                    except SwarmError as error:
                        refusals.append(error)
                    await trio.sleep(0.1)
        records = await read_log(world, action=action, results=(AuditResult.OK, AuditResult.ALLOWED))
        assert [record.user for record in records] == accepted
        assert accepted.count("@ada") == 10 and "@anna" in accepted, refusals
        assert all(error.code is ErrorCode.DENIED and "try again in" in error.text for error in refusals)
        denied = await read_log(world, action=action, results=(AuditResult.DENIED,))
        assert sum(record.count for record in denied) == len(refusals) > 0

    monkeypatch.setattr(ExecRelay, "_relay_exec", run)
    for retention in set(Retention) - {Retention.REJECTIONS}:
        monkeypatch.setitem(audit_table.PARTITION_LIMITS, retention, audit_table.PartitionLimit(LIMIT, 1 << 20))
    assert run_world("flood", story).violations == []


def test_viewer_renewals_do_not_use_the_retention_of_exec_and_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(*arguments: object) -> None:
        pass

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await world.ask("m1", CreateService(build_spec("shop_web")))
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        for number in range(4):
            async with (await log_in(world, f"vic{number}", UserRole.VIEWER)).link() as link:
                for _ in range(LIMIT // 2):
                    with suppress(SwarmError):  # the request is recorded before it is found to be malformed
                        await link.ask(RenewLogin(b""), timeout_s=ASK_S)
        assert await read_log(world, action="user.renew-login", results=(AuditResult.ALLOWED,))
        async with anna.link() as link, link.stream(RunExec("shop_web", FileCopySpec("/a"), "s")) as inlet:
            assert [item async for item in inlet] == []

    monkeypatch.setattr(ExecRelay, "_relay_exec", run)
    monkeypatch.setitem(audit_table.PARTITION_LIMITS, Retention.USER_ACCESS, audit_table.PartitionLimit(LIMIT, 1 << 20))
    assert run_world("renewals", story).violations == []
