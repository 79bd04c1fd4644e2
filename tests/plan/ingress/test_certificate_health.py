"""Tests the advice for a host whose certificate was set under another name."""

from __future__ import annotations

import pytest

from swarm.model.certificates import CertificateProblem
from swarm.plan.ingress.certificate_health import assess_certificate
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key
from tests.plan.ingress.route_failures import DAY, HOST, RouteWorld


@pytest.mark.parametrize("stored_name", [f"*.{HOST}", f"www.{HOST}", "example.com"])
@pytest.mark.parametrize("other_name", [HOST, "*.example.com", "other.test"])
def test_host_without_a_certificate_is_told_about_one_that_is_valid_for_it(stored_name: str, other_name: str) -> None:
    world = RouteWorld()
    chain = CertificateSigner(world.now).issue_for_key([stored_name, other_name], make_test_key(1), world.now, DAY)
    world.put_certificate(stored_name, is_custom=True, chain=chain, not_after=world.now + DAY)
    world.put_certificate(problem=f"{HOST} has no address yet", problem_kind=CertificateProblem.NO_DNS)
    _, (problem,) = assess_certificate(world.store, HOST, world.now)
    assert (f"the certificate of {stored_name} is valid for it" in problem.text) == (other_name != "other.test")
