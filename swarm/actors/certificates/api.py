"""Implements the leader's `certificates` actor, which serves `swarm cert`."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.changes import Transaction
from swarm.model.store.view import StoreView
from swarm.plan.certificates import requests, steps
from swarm.plan.ingress.certificate_health import is_certificate_in_use
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages import certificates as api


class CertificateApi(OperatorApiActor):
    """The `certificates` actor. It only reads and changes the store. `CertificateIssuer` watches the store and places
    the orders.
    """

    @handles(api.ListCertificates)
    def list_certificates(self, request: api.ListCertificates, turn: Turn[tuple[api.CertificateView, ...]]) -> None:
        def build_reply(view: StoreView) -> tuple[api.CertificateView, ...]:
            records = (
                filter(None, map(view.certificates.get, request.hosts)) if request.hosts else view.certificates.all()
            )
            # Omit records without a certificate if a custom certificate covers the host. Such a record may exist only
            # to report a redirect loop.
            listed = [each for each in records if each.chain or view.certificates.find_custom(each.host) is None]
            return tuple([_build_view(view, record) for record in sorted(listed, key=lambda record: record.host)])

        self._serve_read(turn, False, build_reply)

    @handles(api.SetCertificate)
    def set_certificate(self, request: api.SetCertificate, turn: Turn[api.CertificateView]) -> None:
        self._write_then_read(
            turn,
            lambda view: requests.set_custom_certificate(
                view, request.host, request.chain, request.key, self._clock.now()
            ),
            lambda view: _build_view(view, steps.get_record(view, request.host)),
        )

    @handles(api.RemoveCertificates)
    def remove_certificates(self, request: api.RemoveCertificates, turn: Turn[tuple[api.CertificateView, ...]]) -> None:
        def decide(view: StoreView) -> tuple[tuple[api.CertificateView, ...], Transaction]:
            removed, transaction = requests.remove_certificates(view, request.hosts)
            return tuple([_build_view(view, record) for record in removed]), transaction

        self._write_and_return(turn, decide)

    @handles(api.RenewCertificate)
    def renew_certificate(self, request: api.RenewCertificate, turn: Turn[api.CertificateView]) -> None:
        self._write_then_read(
            turn,
            lambda view: requests.request_renewal(view, request.host, self._clock.now()),
            lambda view: _build_view(view, steps.get_record(view, request.host)),
        )


def _build_view(view: StoreView, record: HostCertificate) -> api.CertificateView:
    return api.CertificateView(
        host=record.host,
        is_custom=record.is_custom,
        is_used=is_certificate_in_use(view, record) if record.chain else True,
        is_ordering=record.is_requested or (record.order is not None and not record.next_attempt_at),
        issuer=record.issuer,
        not_before=record.not_before,
        not_after=record.not_after,
        renew_at=record.renew_at,
        problem=record.problem,
        failing_since=record.failing_since,
        next_attempt_at=record.next_attempt_at,
        is_polling=record.awaits_check and record.problem_kind is CertificateProblem.NO_DNS,
    )
