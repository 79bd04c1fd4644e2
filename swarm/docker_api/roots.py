"""The root certificate that `docker swarm ca --rotate` and `docker swarm init` send among the cluster's settings. Pure."""

from __future__ import annotations

from attrs import field, frozen

from swarm.docker_api.came import Came, JsonFields

FIELDS = ("SigningCACert", "SigningCAKey", "ExternalCAs")
"""The fields of `CAConfig` that are read here. They are never shown, so no client sends them back."""


@frozen
class SentRoot:
    """What the client wants. Without a certificate, the managers create one."""

    certificate: bytes = field(default=b"", repr=False)
    key: bytes = field(default=b"", repr=False)
    signers: tuple[str, ...] = ()
    """URLs of external CAs that have the key."""


def read_root(settings: Came) -> SentRoot:
    """The root in a cluster's settings. Raises INVALID.

    Clients name the certificate of external CAs beside the key, or with each CA.
    """
    sent = settings.fields()["CAConfig"].fields()
    certificate, key = sent["SigningCACert"], sent["SigningCAKey"]
    external = [one.fields() for one in sent["ExternalCAs"].items()]
    if certificate.is_empty:
        certificate = next((one["CACert"] for one in external if not one["CACert"].is_empty), certificate)
    if certificate.is_empty and (external or not key.is_empty):
        certificate.refuse(
            "the root certificate is missing: docker swarm ca --rotate takes it with --ca-cert, and docker swarm init with "
            "cacert=FILE in --external-ca"
        )
    signers = tuple([_url(one, certificate) for one in external])
    return SentRoot(certificate.text().encode(), key.text().encode(), signers)


def _url(external: JsonFields, certificate: Came) -> str:
    external.refuse_others(("Protocol", "URL", "CACert"))
    protocol, root = external["Protocol"], external["CACert"]
    if protocol.text().lower() not in ("", "cfssl"):
        protocol.refuse("only cfssl is supported")
    if root.text().split() not in ([], certificate.text().split()):
        root.refuse("it is another certificate than that of the new root")
    return external["URL"].text()
