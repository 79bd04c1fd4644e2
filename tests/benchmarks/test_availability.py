"""Tests how the availability benchmark counts, plans, stores and formats. No server runs here."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from benchmarks.availability import __main__ as benchmark
from benchmarks.availability.results import Results, format_outcome
from benchmarks.report import page
from tests.benchmarks.test_report import RUN
from tests.lab.balancer import Balancer
from tests.lab.events import POWER_ON, Outcome, find_longest_wait, list_under_way
from tests.lab.ledger import Ledger, Order
from tests.lab.shop import Audit, compare_orders, count_good_visits

GOOD = Outcome(visits=20, failed=0, under_way=0, longest_wait_s=0.2)


def build_visits(story: str) -> list[Order]:
    """Return one visit a second: `.` succeeds, `x` fails, `s` succeeds after 9 s, and `t` times out."""
    durations_s = {".": 0.5, "x": 0.5, "s": 9, "t": 30}
    return [Order(str(at), at, at + durations_s[kind], kind.strip(".s")) for at, kind in enumerate(story)]


@pytest.mark.parametrize(
    ("story", "wait_s"), [("", 0), ("...", 0.5), (".xxx.x.", 3.5), (".s.", 9), ("xs", 10), (".t.", 30), (".xxx", 2.5)]
)
def test_longest_wait_covers_outages_and_slow_visits(story: str, wait_s: float) -> None:
    assert find_longest_wait(build_visits(story)) == wait_s


@pytest.mark.parametrize(("since", "open_since", "count"), [(0, [], 7), (8, [], 2), (0, [4.5], 5), (0, [8.5], 7)])
def test_failed_and_stalled_visits_interrupt_a_series(since: float, open_since: list[float], count: int) -> None:
    ledger = Ledger()
    ledger.orders += build_visits("..x.......")
    assert count_good_visits(ledger, since, open_since, now=10) == count


def test_only_visits_to_the_lost_server_before_its_removal_are_under_way() -> None:
    visits = build_visits(".xxx")
    assert list_under_way(visits, {"0", "1", "3"}, removals=[-5, 2.5, 9]) == visits[:2]
    assert list_under_way(visits, {"0", "1", "3"}, removals=[]) == []


def test_audit_finds_lost_repeated_and_unhandled_orders() -> None:
    rows = [("1", True), ("1", True), ("2", False), ("3", True), ("never confirmed", False)]
    assert compare_orders(build_visits("...."), rows) == Audit(frozenset("0"), frozenset("1"), frozenset("2"))


def test_balancer_follows_only_consecutive_checks() -> None:
    balancer, chosen = Balancer("ab"), []
    for now, check in enumerate("xx.xxx.x.."):
        balancer.record_check("a", check == ".", now)
        chosen.append("a" in {balancer.choose_server(), balancer.choose_server()})
    assert chosen == [True] * 5 + [False] * 4 + [True]
    assert balancer.removed_at == {"a": [5], "b": []}


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"failed": 3, "under_way": 2}, "3 (+2) / 0 s"),
        ({"lost": 52, "interventions": ["fence", "restore"]}, "0 / 0 s, **52 orders lost**, 2 commands"),
        ({"unhandled": 1, "interventions": [POWER_ON]}, "0 / 0 s, **1 order unhandled**, needs the server back"),
        ({"problem": "command failed: a | b", "lost": None}, "0 / 0 s, **command failed**, orders not checked"),
    ],
)
def test_cell_shows_every_cost(changes: dict[str, Any], text: str) -> None:
    assert format_outcome(evolve(GOOD, **changes)) == text


def test_continued_run_skips_stored_and_impossible_events(tmp_path: Path) -> None:
    results = Results()
    results.add("swarm-3/reboot-web", GOOD, 20, RUN)
    results.save(tmp_path)
    plan = benchmark.plan_events(["swarm-3", "compose"], ["reboot*"], Results.load(tmp_path))
    assert plan == {"compose": ["reboot-database"], "swarm-3": ["reboot-spare", "reboot-database"]}

    copy = tmp_path / "page.md"
    copy.write_text(page.PAGE.read_text())
    selection = ["--continue", "--systems=swarm-3", "--events=reboot-web"]
    assert benchmark.main([*selection, f"--results={tmp_path}", f"--page={copy}"]) == 0
    row = "| Reboot of the web server | no such server | no such server | not measured | 0 / 0 s | not measured |"
    assert row in copy.read_text()
    assert copy.read_text().partition("## Method")[2] == page.PAGE.read_text().partition("## Method")[2]


def test_highly_available_variant_has_no_spare_server_and_alone_is_rebooted_in_turn() -> None:
    plan = benchmark.plan_events(["swarm-3", "swarm-ha"], ["*-spare", "rolling-reboot"], Results())
    assert plan["swarm-ha"] == ["rolling-reboot"]
    assert "reboot-spare" in plan["swarm-3"] and "rolling-reboot" not in plan["swarm-3"]


def test_next_event_gets_new_servers_after_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shops, used = iter("abc"), []
    outcomes = iter([GOOD, evolve(GOOD, problem="not recovered"), None, GOOD])

    def measure_event(shop: str, _: object) -> Outcome:
        used.append(shop)
        if outcome := next(outcomes):
            return outcome
        raise RuntimeError("a fault of the lab")

    monkeypatch.setattr("tests.lab.machines.LOGS", tmp_path)
    monkeypatch.setattr(benchmark, "open_shop", lambda *_: nullcontext(next(shops)))
    monkeypatch.setattr(benchmark, "prepare_next_event", lambda _: True)
    monkeypatch.setattr(benchmark, "measure_event", measure_event)
    benchmark.measure_system("compose", ["deploy", "kill-web", "fill-disk", "reboot-database"], tmp_path, RUN)
    assert used == ["a", "a", "b", "c"]
    assert set(Results.load(tmp_path).cells) == {"compose/deploy", "compose/kill-web", "compose/reboot-database"}


def test_unknown_event_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        benchmark.main(["--events", "flood"])
    assert "no event matches 'flood'" in capsys.readouterr().err
