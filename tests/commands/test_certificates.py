"""Tests how `swarm cert renew` waits for the outcome of an order."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands import certificates
from swarm.commands.common import progress
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import WaitOptions
from swarm.model.ids import NEVER, Instant
from swarm.wire.messages.certificates import CertificateView, RenewCertificate

HOST = "shop.example.com"
ORDERING = CertificateView(HOST, False, True, True, "", NEVER, NEVER, NEVER, "", NEVER, NEVER)
ISSUED = evolve(ORDERING, is_ordering=False, not_after=Instant(2e9))
FAILED = evolve(ORDERING, is_ordering=False, problem="the CA says: no", failing_since=Instant(1))


@frozen
class Leader(Context):
    listings: list[tuple[CertificateView, ...]] = field(factory=list)

    def ask_or_raise(self, request: Any, timeout_s: float = 0) -> Any:
        return ORDERING if isinstance(request, RenewCertificate) else self.listings.pop(0)


@pytest.fixture(autouse=True)
def virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    delays: list[float] = []
    monkeypatch.setattr(progress, "sleep_blocking", delays.append)
    monkeypatch.setattr(progress, "monotonic_seconds", lambda: sum(delays))


@pytest.mark.parametrize("detach", [False, True])
def test_renew_waits_for_the_certificate_unless_detached(detach: bool, capsys: pytest.CaptureFixture[str]) -> None:
    leader = Leader("", listings=[(ORDERING,), (ISSUED,)])
    certificates.renew_certificate(leader, HOST, WaitOptions(detach=detach))
    assert capsys.readouterr().out == f"{HOST}\n" and bool(leader.listings) == detach


@pytest.mark.parametrize(
    ("listing", "code", "text"),
    [
        ((FAILED,), ExitCode.FAILED, "the CA says: no"),
        ((), ExitCode.FAILED, "was dropped"),
        ((ORDERING,), ExitCode.NOT_CONVERGED, "has not finished after"),
    ],
)
def test_renew_reports_why_there_is_no_certificate(
    listing: tuple[CertificateView, ...], code: ExitCode, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        certificates.renew_certificate(Leader("", listings=[listing] * 10), HOST, WaitOptions(timeout_s=1))
    assert ended.value.code == code and text in capsys.readouterr().err
