"""Converts the cluster object to Docker API JSON, and parses the cluster settings that clients send. Pure.

To change one setting, a client sends back all of the settings. Therefore, even settings that have no effect in this
cluster are stored as sent. These are `KeepOldSnapshots` and the two Raft tick settings, which have no effect on a
running Docker Swarm either.
"""

from __future__ import annotations

import base64
from functools import lru_cache
from typing import Any

from attrs import field
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from swarm.ca.certificates import load_certificates
from swarm.classes import frozen
from swarm.docker_api.fields.converters import (
    BOOL_CONVERTER,
    DURATION_CONVERTER,
    INT_CONVERTER,
    STRING_MAP_CONVERTER,
    make_constant_converter,
    make_unsigned_converter,
)
from swarm.docker_api.fields.table import (
    FieldConverter,
    FieldMapping,
    Json,
    NameTranslator,
    SectionConverter,
    ValueConverter,
    nest_fields,
)
from swarm.docker_api.json_field import JsonField, JsonFields
from swarm.docker_api.times import render_object_meta
from swarm.model.addresses.subnets import CUSTOM_POOL_PREFIX, VXLAN_PORT
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings


@frozen
class OptionalSetting:
    """A converter that keeps the current value if the client omits the setting, as some clients send only what they change.

    A zero or empty value is treated as omitted, unless `zero_counts` is set.
    """

    kind: FieldConverter
    zero_counts: bool = False

    def show(self, value: Any, names: NameTranslator) -> Json:
        return self.kind.show(value, names)

    def read(self, json_field: JsonField, current: Any, names: NameTranslator) -> Any:
        is_given = json_field.value is not None if self.zero_counts else not json_field.is_empty
        return self.kind.read(json_field, current, names) if is_given else current


DOCKER_DEFAULT_POOL = ("10.0.0.0/8",)
"""Docker Swarm's default address pool. Some clients send it even if the user did not specify one."""


def is_docker_default_pool(pools: tuple[str, ...], prefix: int) -> bool:
    """Return True if the address pool settings are Docker's defaults. In that case, the cluster gives its networks
    larger subnets, which can hold more nodes.
    """
    return pools == DOCKER_DEFAULT_POOL and prefix in (0, CUSTOM_POOL_PREFIX)


_PLACEHOLDER_NAME_TRANSLATOR: Any = None
"""A placeholder for the `NameTranslator`, which is unused because no cluster setting is a name or an ID."""
_TASK_HISTORY_FIELD = FieldMapping(
    "TaskHistoryRetentionLimit", "task_history_limit", OptionalSetting(INT_CONVERTER, zero_counts=True), True
)
_AUTOLOCK_FIELD = FieldMapping("AutoLockManagers", "autolock", OptionalSetting(BOOL_CONVERTER, zero_counts=True), True)
_CERT_EXPIRY_FIELD = FieldMapping("NodeCertExpiry", "certificate_expiry_s", OptionalSetting(DURATION_CONVERTER))
_FORCE_ROTATE_FIELD = FieldMapping(
    "ForceRotate", "root_changes", OptionalSetting(make_unsigned_converter(), zero_counts=True)
)
_IGNORED_CONVERTER = ValueConverter(lambda _: None, lambda _: None)
"""A no-op converter for the fields that are not cluster settings. These fields are parsed by `parse_root_ca` instead."""
_ROOT_CA_FIELDS = [
    FieldMapping(key, "", _IGNORED_CONVERTER) for key in ("SigningCACert", "SigningCAKey", "ExternalCAs")
]
"""The root CA fields. They are never included in responses, so clients do not send them back."""
CLUSTER_SETTINGS_SECTION = SectionConverter(
    (
        FieldMapping(
            "Name",
            "",
            make_constant_converter(
                "default", reason='swarm spec must be named "default", because clusters have no names'
            ),
        ),
        FieldMapping("Labels", "labels", OptionalSetting(STRING_MAP_CONVERTER, zero_counts=True), always=True),
        nest_fields("Orchestration", _TASK_HISTORY_FIELD),
        FieldMapping(
            "Raft",
            "raft",
            SectionConverter(
                (
                    FieldMapping("SnapshotInterval", "snapshot_interval", OptionalSetting(INT_CONVERTER), always=True),
                    FieldMapping(
                        "KeepOldSnapshots",
                        "old_snapshots",
                        OptionalSetting(make_unsigned_converter(), zero_counts=True),
                        always=True,
                    ),
                    FieldMapping(
                        "LogEntriesForSlowFollowers", "kept_entries", OptionalSetting(INT_CONVERTER), always=True
                    ),
                    FieldMapping("ElectionTick", "election_tick", OptionalSetting(INT_CONVERTER), always=True),
                    FieldMapping("HeartbeatTick", "heartbeat_tick", OptionalSetting(INT_CONVERTER), always=True),
                )
            ),
        ),
        nest_fields(
            "Dispatcher", FieldMapping("HeartbeatPeriod", "heartbeat_period_s", OptionalSetting(DURATION_CONVERTER))
        ),
        nest_fields("CAConfig", _CERT_EXPIRY_FIELD, _FORCE_ROTATE_FIELD, *_ROOT_CA_FIELDS),
        nest_fields("EncryptionConfig", _AUTOLOCK_FIELD),
    )
)


def render_cluster(cluster: Cluster, *, with_tokens: bool) -> dict[str, Any]:
    """Return the cluster as Docker API JSON. Join tokens are included only for `GET /swarm`."""
    result = {
        **render_object_meta(cluster.id, cluster.version, cluster.created_at, cluster.created_at),
        "Spec": {
            **CLUSTER_SETTINGS_SECTION.show_fields(cluster.settings, _PLACEHOLDER_NAME_TRANSLATOR),
            "TaskDefaults": {},
        },
        "TLSInfo": render_tls_info(cluster.root_certificate),
        "RootRotationInProgress": cluster.rotation is not None,
        "DefaultAddrPool": list(cluster.settings.address_pools or DOCKER_DEFAULT_POOL),
        "SubnetSize": cluster.settings.subnet_prefix or CUSTOM_POOL_PREFIX,
        "DataPathPort": cluster.settings.data_path_port or VXLAN_PORT,
    }
    if with_tokens:
        result["JoinTokens"] = {"Worker": cluster.tokens.worker, "Manager": cluster.tokens.manager}
    return result


@lru_cache(maxsize=4)
def render_tls_info(root_pem: bytes) -> dict[str, str]:
    """Return the `TLSInfo` JSON that describes the CA that signs node certificates."""
    if not root_pem:
        return {}
    newest = load_certificates(root_pem)[0]
    key = newest.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return {
        "TrustRoot": root_pem.decode(),
        "CertIssuerSubject": base64.b64encode(newest.subject.public_bytes()).decode(),
        "CertIssuerPublicKey": base64.b64encode(key).decode(),
    }


def parse_cluster_settings(json_field: JsonField, current: ClusterSettings) -> ClusterSettings:
    """Parse the settings that a client sent and merge them into the current ones. Raises INVALID."""
    settings: ClusterSettings = CLUSTER_SETTINGS_SECTION.read(json_field, current, _PLACEHOLDER_NAME_TRANSLATOR)
    return settings


# --- the root certificate that `docker swarm ca --rotate` and `docker swarm init` send among the settings ------------
@frozen
class RequestedRootCa:
    """The root CA that a client requested. If the request includes no certificate, the managers generate a root
    certificate.
    """

    certificate: bytes = field(default=b"", repr=False)
    key: bytes = field(default=b"", repr=False)
    signers: tuple[str, ...] = ()
    """The URLs of the external CAs that hold the key."""


def parse_root_ca(settings: JsonField) -> RequestedRootCa:
    """Parse the root CA from a cluster spec. Raises INVALID.

    With external CAs, clients send the root certificate either in `SigningCACert` or in each CA's `CACert`.
    """
    sent = settings.fields()["CAConfig"].fields()
    certificate, key = sent["SigningCACert"], sent["SigningCAKey"]
    external = [ca.fields() for ca in sent["ExternalCAs"].items()]
    if certificate.is_empty:
        certificate = next((ca["CACert"] for ca in external if not ca["CACert"].is_empty), certificate)
    if certificate.is_empty and (external or not key.is_empty):
        certificate.refuse(
            "the root certificate is missing; specify it with `docker swarm ca --rotate --ca-cert FILE`, or add "
            "`cacert=FILE` to the `--external-ca` option of `docker swarm init`"
        )
    signers = tuple([_parse_external_ca(ca, certificate) for ca in external])
    return RequestedRootCa(certificate.text().encode(), key.text().encode(), signers)


def _parse_external_ca(external: JsonFields, certificate: JsonField) -> str:
    external.refuse_unknown(("Protocol", "URL", "CACert"))
    protocol, root = external["Protocol"], external["CACert"]
    if protocol.text().lower() not in ("", "cfssl"):
        protocol.refuse("only cfssl is supported as an external CA protocol")
    if root.text().split() not in ([], certificate.text().split()):
        root.refuse("the external CA's certificate differs from the new root certificate")
    return external["URL"].text()
