"""What is wrong with a machine, from what its node measured."""

from __future__ import annotations

import shlex

import pytest
from attrs import evolve

from swarm.plan.doctor.facts import Check, KernelSetting, KernelTable, MachineFacts, TableName
from swarm.plan.doctor.host_findings import FLUSH_S_MAX, machine_findings

GIB = 2**30
HEALTHY = MachineFacts(
    boot_id="b",
    directory="/var/lib/swarm",
    size_bytes=100 * GIB,
    free_bytes=50 * GIB,
    files=1_000_000,
    free_files=900_000,
    flush_s=0.002,
    tables=tuple(KernelTable(name, 10, 1000) for name in TableName),
)


def checks(facts: MachineFacts, *, is_manager: bool = True, uses_networks: bool = True) -> list[str]:
    return [
        finding.check for finding in machine_findings(facts, "w1", is_manager=is_manager, uses_networks=uses_networks)
    ]


def test_nothing_is_wrong_with_a_healthy_machine_or_one_that_tells_nothing() -> None:
    assert checks(HEALTHY) == []
    assert checks(MachineFacts()) == []


def test_a_disk_is_almost_full_below_a_gigabyte_or_a_tenth_of_a_small_one() -> None:
    assert checks(evolve(HEALTHY, free_bytes=900_000_000)) == [Check.DISK_ROOM]
    small = evolve(HEALTHY, size_bytes=2 * GIB)
    assert checks(evolve(small, free_bytes=300_000_000)) == []
    assert checks(evolve(small, free_bytes=100_000_000)) == [Check.DISK_ROOM]
    assert checks(evolve(HEALTHY, free_files=900)) == [Check.DISK_FILES]
    assert checks(evolve(HEALTHY, disk_problem="Read-only file system", free_bytes=0)) == [Check.DISK_ROOM]


def test_a_slow_disk_matters_to_managers_only() -> None:
    slow = evolve(HEALTHY, flush_s=2 * FLUSH_S_MAX)
    assert checks(slow) == [Check.DISK_SPEED]
    assert checks(slow, is_manager=False) == []


@pytest.mark.parametrize("name", TableName)
def test_each_table_has_a_remedy_that_gives_it_more_room(name: TableName) -> None:
    full = evolve(HEALTHY, pid=7, tables=(KernelTable(name, 990, 1000),))
    (finding,) = machine_findings(full, "w1", is_manager=False)
    assert (finding.check, finding.node, finding.on) == (Check.KERNEL_TABLE, "w1", "w1")
    assert "990 of 1,000" in finding.text
    assert "{" not in finding.remedy
    assert "2000" in finding.remedy or name is TableName.CLIENT_PORTS


def test_a_table_that_a_later_version_measures_is_passed_over() -> None:
    assert checks(evolve(HEALTHY, tables=(KernelTable("dentries", 1000, 1000),))) == []


def test_programs_are_missed_only_where_there_are_networks() -> None:
    bare = evolve(HEALTHY, missing=("ip", "nft", "wg"))
    needed, encrypting = machine_findings(bare, "w1", is_manager=False, uses_networks=True)
    assert (needed.remedy, needed.is_suggestion) == ("apt-get install iproute2 nftables", False)
    assert encrypting.remedy.startswith("apt-get install wireguard-tools && ")
    assert encrypting.is_suggestion, "networks work without encryption"
    assert checks(bare, uses_networks=False) == []


def test_a_node_cannot_slip_a_command_into_a_remedy() -> None:
    evil = "x; reboot"
    facts = evolve(HEALTHY, directory=evil, free_bytes=1, settings=(KernelSetting(evil, "1", evil),), missing=(evil,))
    found = [*machine_findings(facts, "w1", is_manager=True, uses_networks=True)]
    assert [finding.check for finding in found] == [Check.DISK_ROOM]
    assert all("reboot" not in shlex.split(finding.remedy) for finding in found)


def test_a_node_cannot_put_a_command_on_a_line_of_its_own() -> None:
    (finding,) = machine_findings(evolve(HEALTHY, directory="/x\nreboot", free_bytes=1), "w1", is_manager=False)
    assert "\n" not in finding.remedy


def test_only_settings_for_packets_are_changed() -> None:
    ours = [KernelSetting(f"net.ipv4.{name}", "0", "1") for name in ("ip_forward", "conf.swarm-wg0.rp_filter")]
    others = [
        KernelSetting("kernel.core_pattern", "core", "|/tmp/x"),
        KernelSetting("net.ipv4.ip_forward", "0", "1 x=2"),
    ]
    found = [*machine_findings(evolve(HEALTHY, settings=(*ours, *others)), "w1", is_manager=False)]
    assert [finding.remedy for finding in found] == [f"sysctl -w {setting.name}=1" for setting in ours]
