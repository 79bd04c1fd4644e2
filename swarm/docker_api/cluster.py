"""The cluster as the API shows it, and the settings that clients send. Pure.

Clients send all settings back to change one. So even those that ask for nothing here are stored as they were sent:
`KeepOldSnapshots`, and the two ticks, which have no effect on a running Docker Swarm either.
"""

from __future__ import annotations

import base64
from functools import lru_cache
from typing import Any

from attrs import field, frozen
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from swarm.ca.certificates import load_certificates
from swarm.docker_api.fields.converters import DURATION, MAP, NUMBER, SWITCH, constant, unsigned
from swarm.docker_api.fields.table import Field, FieldConverter, Json, NameTranslator, Plain, Section, nested
from swarm.docker_api.json_field import Came, JsonFields
from swarm.docker_api.times import object_json
from swarm.model.addresses.subnets import CHOSEN_PREFIX, VXLAN_PORT
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings


@frozen
class IfGiven:
    """A setting that keeps its value if a client sends none, since some clients only send what they change. Zero means
    none as well, unless it counts."""

    kind: FieldConverter
    zero_counts: bool = False

    def show(self, value: Any, names: NameTranslator) -> Json:
        return self.kind.show(value, names)

    def read(self, came: Came, present: Any, names: NameTranslator) -> Any:
        is_given = came.value is not None if self.zero_counts else not came.is_empty
        return self.kind.read(came, present, names) if is_given else present


USUAL_POOL = ("10.0.0.0/8",)
"""The addresses of networks in a Docker Swarm whose founder chose none. Some clients send them unasked."""


def is_usual_pool(pools: tuple[str, ...], prefix: int) -> bool:
    """Whether the founder has no wish. Networks then get larger subnets, with room for more nodes."""
    return pools == USUAL_POOL and prefix in (0, CHOSEN_PREFIX)


_NO_NAMES: Any = None
"""No setting of a cluster is a name or an id."""
_HISTORY = Field("TaskHistoryRetentionLimit", "task_history_limit", IfGiven(NUMBER, zero_counts=True), True)
_AUTOLOCK = Field("AutoLockManagers", "autolock", IfGiven(SWITCH, zero_counts=True), True)
_EXPIRY = Field("NodeCertExpiry", "certificate_expiry_s", IfGiven(DURATION))
_FORCE_ROTATE = Field("ForceRotate", "root_changes", IfGiven(unsigned(), zero_counts=True))
_ELSEWHERE = Plain(lambda _: None, lambda _: None)
"""No setting: `read_root` reads it."""
_ROOT_FIELDS = [Field(key, "", _ELSEWHERE) for key in ("SigningCACert", "SigningCAKey", "ExternalCAs")]
"""They are never shown, so no client sends them back."""
SETTINGS = Section(
    (
        Field(
            "Name",
            "",
            constant("default", why='swarm spec must be named "default", since a cluster has no name of its own'),
        ),
        Field("Labels", "labels", IfGiven(MAP, zero_counts=True), always=True),
        nested("Orchestration", _HISTORY),
        Field(
            "Raft",
            "raft",
            Section(
                (
                    Field("SnapshotInterval", "snapshot_interval", IfGiven(NUMBER), always=True),
                    Field("KeepOldSnapshots", "old_snapshots", IfGiven(unsigned(), zero_counts=True), always=True),
                    Field("LogEntriesForSlowFollowers", "kept_entries", IfGiven(NUMBER), always=True),
                    Field("ElectionTick", "election_tick", IfGiven(NUMBER), always=True),
                    Field("HeartbeatTick", "heartbeat_tick", IfGiven(NUMBER), always=True),
                )
            ),
        ),
        nested("Dispatcher", Field("HeartbeatPeriod", "heartbeat_period_s", IfGiven(DURATION))),
        nested("CAConfig", _EXPIRY, _FORCE_ROTATE, *_ROOT_FIELDS),
        nested("EncryptionConfig", _AUTOLOCK),
    )
)


def cluster_json(cluster: Cluster, *, with_tokens: bool) -> dict[str, Any]:
    """The cluster. Its join tokens are for `GET /swarm` alone."""
    shown = {
        **object_json(cluster.id, cluster.version, cluster.created_at, cluster.created_at),
        "Spec": {
            **SETTINGS.show_all(cluster.settings, _NO_NAMES),
            "TaskDefaults": {},
        },
        "TLSInfo": tls_info(cluster.root_certificate),
        "RootRotationInProgress": cluster.rotation is not None,
        "DefaultAddrPool": list(cluster.settings.address_pools or USUAL_POOL),
        "SubnetSize": cluster.settings.subnet_prefix or CHOSEN_PREFIX,
        "DataPathPort": cluster.settings.data_path_port or VXLAN_PORT,
    }
    if with_tokens:
        shown["JoinTokens"] = {"Worker": cluster.tokens.worker, "Manager": cluster.tokens.manager}
    return shown


@lru_cache(maxsize=4)
def tls_info(trusted: bytes) -> dict[str, str]:
    """The authority that signs the nodes' certificates."""
    if not trusted:
        return {}
    newest = load_certificates(trusted)[0]
    key = newest.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return {
        "TrustRoot": trusted.decode(),
        "CertIssuerSubject": base64.b64encode(newest.subject.public_bytes()).decode(),
        "CertIssuerPublicKey": base64.b64encode(key).decode(),
    }


def read_settings(sent: Came, present: ClusterSettings) -> ClusterSettings:
    """The settings that a client sent, merged into the present ones. Raises INVALID."""
    found: ClusterSettings = SETTINGS.read(sent, present, _NO_NAMES)
    return found


# --- the root certificate that `docker swarm ca --rotate` and `docker swarm init` send among the settings ------------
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
