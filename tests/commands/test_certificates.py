"""Tests how `swarm cert renew` waits for the outcome of an order, and the advice of `swarm cert set`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands import certificates
from swarm.commands.common import progress
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import WaitOptions
from swarm.model.ids import NEVER, Instant
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key
from swarm.wire.messages.certificates import CertificateView, RenewCertificate, SetCertificate

HOST = "shop.example.com"
ORDERING = CertificateView(HOST, False, True, True, "", NEVER, NEVER, NEVER, "", NEVER, NEVER)
ISSUED = evolve(ORDERING, is_ordering=False, not_after=Instant(2e9))
FAILED = evolve(ORDERING, is_ordering=False, problem="the CA says: no", failing_since=Instant(1))


@frozen
class Leader(Context):
    listings: list[tuple[CertificateView, ...]] = field(factory=list)

    def ask_or_raise(self, request: Any, timeout_s: float = 0) -> Any:
        if isinstance(request, SetCertificate):
            return evolve(ISSUED, host=request.host, is_custom=True)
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


APEX = evolve(ISSUED, host="shop.test", not_after=Instant(1.9e9))


@pytest.mark.parametrize(
    ("listing", "has_advice"),
    [
        pytest.param((), True, id="no certificate"),
        pytest.param((evolve(APEX, not_after=NEVER),), True, id="failed order"),
        pytest.param((evolve(APEX, is_custom=True),), True, id="previous custom certificate"),
        pytest.param((APEX,), False, id="automatic certificate"),
        pytest.param((evolve(APEX, is_custom=True, not_after=ISSUED.not_after),), False, id="already set"),
    ],
)
def test_set_names_the_other_hosts_that_need_the_certificate(
    listing: tuple[CertificateView, ...], has_advice: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    names, file = ["www.shop.test", "*.shop.test", "shop.test"], str(tmp_path / "all.pem")
    Path(file).write_text(
        make_test_key(1) + CertificateSigner(1.7e9).issue_for_key(names, make_test_key(1), 1.7e9, 1e8)
    )
    certificates.set_certificate(Leader("", listings=[listing]), "*.shop.test", file, file)
    printed = capsys.readouterr().err
    assert (f"swarm cert set shop.test --cert {file} --key {file}" in printed) == has_advice and "www" not in printed
