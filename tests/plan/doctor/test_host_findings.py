"""Tests the host checks of `swarm doctor`, which use the measurements that a node reports."""

from __future__ import annotations

import shlex

import pytest
from attrs import evolve

from swarm.plan.doctor.facts import Check, KernelSetting, KernelTable, KernelTableName, MachineFacts
from swarm.plan.doctor.host_findings import DISK_FLUSH_MAX_S, check_host

GIB = 2**30
HEALTHY = MachineFacts(
    boot_id="b",
    directory="/var/lib/swarm",
    size_bytes=100 * GIB,
    free_bytes=50 * GIB,
    files=1_000_000,
    free_files=900_000,
    flush_s=0.002,
    tables=tuple(KernelTable(name, 10, 1000) for name in KernelTableName),
)


def checks(facts: MachineFacts, *, is_manager: bool = True, uses_networks: bool = True) -> list[str]:
    return [finding.check for finding in check_host(facts, "w1", is_manager=is_manager, uses_networks=uses_networks)]


def test_healthy_or_unmeasured_host_has_no_findings() -> None:
    assert checks(HEALTHY) == []
    assert checks(MachineFacts()) == []


def test_disk_is_nearly_full_below_one_gigabyte_or_a_tenth_of_a_small_disk() -> None:
    assert checks(evolve(HEALTHY, free_bytes=900_000_000)) == [Check.DISK_ROOM]
    small = evolve(HEALTHY, size_bytes=2 * GIB)
    assert checks(evolve(small, free_bytes=300_000_000)) == []
    assert checks(evolve(small, free_bytes=100_000_000)) == [Check.DISK_ROOM]
    assert checks(evolve(HEALTHY, free_files=900)) == [Check.DISK_FILES]
    assert checks(evolve(HEALTHY, disk_problem="Read-only file system", free_bytes=0)) == [Check.DISK_ROOM]


def test_slow_disk_is_reported_only_for_managers() -> None:
    slow = evolve(HEALTHY, flush_s=2 * DISK_FLUSH_MAX_S)
    assert checks(slow) == [Check.DISK_SPEED]
    assert checks(slow, is_manager=False) == []


@pytest.mark.parametrize("name", KernelTableName)
def test_each_full_kernel_table_has_a_remedy_that_raises_its_limit(name: KernelTableName) -> None:
    full = evolve(HEALTHY, pid=7, tables=(KernelTable(name, 990, 1000),))
    (finding,) = check_host(full, "w1", is_manager=False)
    assert (finding.check, finding.node, finding.on) == (Check.KERNEL_TABLE, "w1", "w1")
    assert "990 of 1,000" in finding.text
    assert "{" not in finding.remedy
    assert "2000" in finding.remedy or name is KernelTableName.CLIENT_PORTS


def test_unknown_kernel_table_from_newer_version_is_ignored() -> None:
    assert checks(evolve(HEALTHY, tables=(KernelTable("dentries", 1000, 1000),))) == []


def test_missing_programs_are_reported_only_when_networks_are_used() -> None:
    bare = evolve(HEALTHY, missing=("ip", "nft", "wg"))
    needed, encrypting = check_host(bare, "w1", is_manager=False, uses_networks=True)
    assert (needed.remedy, needed.is_suggestion) == ("apt-get install iproute2 nftables", False)
    assert encrypting.remedy.startswith("apt-get install wireguard-tools && ")
    assert encrypting.is_suggestion, "networks work without encryption"
    assert checks(bare, uses_networks=False) == []


def test_host_facts_cannot_inject_a_command_into_a_remedy() -> None:
    evil = "x; reboot"
    facts = evolve(HEALTHY, directory=evil, free_bytes=1, settings=(KernelSetting(evil, "1", evil),), missing=(evil,))
    found = [*check_host(facts, "w1", is_manager=True, uses_networks=True)]
    assert [finding.check for finding in found] == [Check.DISK_ROOM]
    assert all("reboot" not in shlex.split(finding.remedy) for finding in found)


def test_host_facts_cannot_inject_a_newline_into_a_remedy() -> None:
    (finding,) = check_host(evolve(HEALTHY, directory="/x\nreboot", free_bytes=1), "w1", is_manager=False)
    assert "\n" not in finding.remedy


def test_remedies_change_only_network_sysctls() -> None:
    ours = [KernelSetting(f"net.ipv4.{name}", "0", "1") for name in ("ip_forward", "conf.swarm-wg0.rp_filter")]
    others = [
        KernelSetting("kernel.core_pattern", "core", "|/tmp/x"),
        KernelSetting("net.ipv4.ip_forward", "0", "1 x=2"),
    ]
    found = [*check_host(evolve(HEALTHY, settings=(*ours, *others)), "w1", is_manager=False)]
    assert [finding.remedy for finding in found] == [f"sysctl -w {setting.name}=1" for setting in ours]


def test_missing_overlay_filter_and_lost_engine_rules_are_reported() -> None:
    assert checks(evolve(HEALTHY, open_overlay_ports=(4789,))) == [Check.OVERLAY_FILTER]
    assert checks(evolve(HEALTHY, has_lost_engine_rules=True)) == [Check.RUNTIME]
    assert checks(evolve(HEALTHY, dropped_sources=("203.0.113.9",))) == []
