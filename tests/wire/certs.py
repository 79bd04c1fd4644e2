"""Provides throwaway clusters for tests: a root CA that issues credentials of any role and age."""

from __future__ import annotations

import os
import time

from swarm.ca import certificates as ca
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole

DAY_S = 86400.0


class TestCluster:
    """A root CA that signs any certificate that a test requests."""

    __test__ = False

    def __init__(self, cluster_id: str = "cluster-a") -> None:
        self.id = cluster_id
        self._key = ca.generate_key(os.urandom(ca.KEY_RANDOM_BYTES))
        self.root_pem = ca.create_root_certificate(
            self._key, os.urandom(ca.SERIAL_RANDOM_BYTES), time.time() - 100 * DAY_S
        )
        self._authority = ca.CertificateAuthority(self.root_pem, self._key)

    def credentials(self, node_id: str, role: PeerRole = PeerRole.MANAGER, *, age_s: float = 0.0) -> Credentials:
        """Return credentials that were issued `age_s` seconds ago and are valid for one day."""
        key = ca.generate_key(os.urandom(ca.KEY_RANDOM_BYTES))
        certificate = self._authority.issue(
            ca.create_csr(key),
            node_id=node_id,
            cluster_id=self.id,
            role=role,
            expiry_s=DAY_S,
            serial=os.urandom(ca.SERIAL_RANDOM_BYTES),
            now=time.time() - age_s,
        )
        return Credentials(certificate, key, self.root_pem)

    def root_only(self) -> Credentials:
        """Return the credentials of a node that is about to join: only the root certificate."""
        return Credentials(b"", b"", self.root_pem)
