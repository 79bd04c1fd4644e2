"""Holds the store's certificates of routed hosts. Readers access them as `StoreView.certificates`; only the store
changes them.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate, to_wildcard


class CertificateTable:
    """The tables of host certificates, ACME accounts and rate limit buckets."""

    __slots__ = ("_accounts", "_buckets", "_certificates")

    def __init__(self) -> None:
        self._certificates: dict[str, HostCertificate] = {}
        self._accounts: dict[str, AcmeAccount] = {}
        self._buckets: dict[str, AcmeRateBucket] = {}

    def get(self, host: str) -> HostCertificate | None:
        """Return the record stored under exactly this host or wildcard, or None. A record may not have a certificate yet."""
        return self._certificates.get(host)

    def all(self) -> Collection[HostCertificate]:
        """Return a live view of all records, in order of creation."""
        return self._certificates.values()

    def find_custom(self, host: str) -> HostCertificate | None:
        """Return the host's own custom certificate, or else the custom wildcard that covers the host, or None."""
        for name in (host, to_wildcard(host)):
            certificate = self._certificates.get(name)
            if certificate is not None and certificate.is_custom:
                return certificate
        return None

    def find_covering(self, host: str) -> HostCertificate | None:
        """Return the certificate that the proxies present for a host, or None if there is none yet.

        A custom wildcard takes precedence over the host's automatic certificate, which is then no longer renewed.
        """
        certificate = self.find_custom(host) or self._certificates.get(host)
        return certificate if certificate is not None and certificate.chain else None

    def is_automatic(self, host: str) -> bool:
        """Return True if the host is not a wildcard and no custom certificate covers it.

        The leader orders certificates only for such hosts, and only while they are routed with TLS.
        """
        return not host.startswith("*.") and self.find_custom(host) is None

    def get_account(self, directory_url: str) -> AcmeAccount | None:
        return self._accounts.get(directory_url)

    def list_accounts(self) -> Collection[AcmeAccount]:
        """Return a live view of the accounts, including those with CAs that the cluster used earlier."""
        return self._accounts.values()

    def get_bucket(self, id: str) -> AcmeRateBucket | None:
        return self._buckets.get(id)

    def list_buckets(self) -> Collection[AcmeRateBucket]:
        return self._buckets.values()

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: HostCertificate | None, after: HostCertificate | None) -> None:
        """Insert, replace or remove a certificate."""
        if after is not None:
            self._certificates[after.id] = after
        elif before is not None:
            del self._certificates[before.id]

    def put_account(self, before: AcmeAccount | None, after: AcmeAccount | None) -> None:
        """Insert, replace or remove an account."""
        if after is not None:
            self._accounts[after.id] = after
        elif before is not None:
            del self._accounts[before.id]

    def put_bucket(self, before: AcmeRateBucket | None, after: AcmeRateBucket | None) -> None:
        """Insert, replace or remove a rate limit bucket."""
        if after is not None:
            self._buckets[after.id] = after
        elif before is not None:
            del self._buckets[before.id]
