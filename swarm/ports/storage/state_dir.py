"""Provides typed access to a node's state directory: its identity, its credentials and the paths of its other data.

    lock            held while the node runs; contains its process ID
    node.json       `NodeFile`: identity and settings
    pki/roots.pem   the cluster's trust roots
    pki/node.pem    key and certificate in one file, so that one rename replaces both (mode 0600)
    pki/tunnel.json the keys of this node's encrypted tunnels (mode 0600)
    pki/tunnel-nodes.json  the nodes that have responded through those tunnels
    pki/join.json   a join in progress: the same key and nonce are reused after a crash
    pki/founding.json  a new cluster's root key, until the first leader has committed it to the store
    pki/recovery    the arguments of a `swarm recover` that has not reported its completion yet
    pki/lock.json   the autolock state of a manager whose secret files are encrypted: see `vault.py`
    raft/           a manager's log, its data key and its member ID; erased on demotion
    left-raft       an empty marker that invalidates the member ID in `node.json`, which a full disk cannot rewrite
    held-version    the protocol version at which an upgrade holds the node: see `model/holds.py`
    agent/  tasks/  the agent's task records; the executors' files
    agent/usage/    a day of CPU and memory usage, one file per hour: see `plan/usage_log.py`
    agent/logs/     the output of removed tasks: see `plan/kept_logs.py`
    restic-cache/   restic's cache of encrypted repository metadata
    swarm.sock      the local socket;  swarm.log  the log of a node that runs in the background

After a crash at any point, every file is either complete or absent. While a node is leaving its cluster, the directory
contains the marker `leaving` until everything is deleted. This module never repairs a corrupt directory; its errors
name the corrupt file and a remedy.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import cattrs
from attrs import evolve

from swarm.ca.certificates import CertificateError, load_certificates, parse_peer
from swarm.ca.credentials import Credentials
from swarm.ca.key_files import DATA_KEY_BYTES, decode_data_keys, decode_identity, encode_data_keys, encode_identity
from swarm.model.holds import Hold, parse_hold
from swarm.model.ids import Instant, NodeId, RaftId
from swarm.plan.networks.tunnels import TunnelKeyPair
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import Files, StateDirError, lock_directory, parse_json
from swarm.ports.storage.foreign_files import check_no_foreign_files
from swarm.ports.storage.node_file import NewerFormatError, NodeFile, decode_node, encode_node
from swarm.ports.storage.paths import (
    FINALIZING_FILE,
    HELD_VERSION_FILE,
    LEAVING_FILE,
    LEFT_RAFT_FILE,
    NODE_FILE,
    OLD_PROXY_LOG_NAME,
    PROXY_LOG_NAME,
    RECOVERY_FILE,
    RESTIC_CACHE,
    SOCKET_NAME,
    format_state_dir_flag,
)
from swarm.ports.storage.pending_state import (
    BootstrapData,
    PendingJoin,
    decode_bootstrap,
    decode_join,
    encode_bootstrap,
    encode_join,
    make_pending_join,
)
from swarm.ports.storage.vault import Vault
from swarm.runtime.errors import ErrorCode

ROOTS_FILE, IDENTITY_FILE, JOIN_FILE = "pki/roots.pem", "pki/node.pem", "pki/join.json"
BOOTSTRAP_FILE = "pki/founding.json"
TUNNEL_FILE, TUNNEL_NODES_FILE = "pki/tunnel.json", "pki/tunnel-nodes.json"
DATA_KEY_FILE, MEMBER_FILE = "raft/data.key", "raft/member"
NO_LEADER_ALERT_FILE = "raft/no-leader-alert.json"
USAGE_DIRECTORY = "agent/usage"
SOCKET_PATH_BYTES_MAX = 107
"""The maximum path length of a Unix socket on Linux, in bytes."""
_DIRS_CREATED_AFTER_NODE_FILE = ("raft", "agent", "tasks")
"""The directories that are only created once `node.json` exists."""
_ERASE_ORDER = (
    NODE_FILE,
    DATA_KEY_FILE,
    "raft",
    LEFT_RAFT_FILE,
    HELD_VERSION_FILE,
    FINALIZING_FILE,
    "tasks",
    "agent",
    "api",
    "images",
    RESTIC_CACHE,
    "pki",
    PROXY_LOG_NAME,
    OLD_PROXY_LOG_NAME,
)
"""The files and directories to delete when the state directory is erased, in order. The `leaving` marker is removed
after all of them. `node.json` is deleted first, so that the node is not started at the next boot.
"""


class StateDir:
    """Typed access to a node's files. Use `open_state_dir` to create it; the simulator supplies its own `Files`."""

    def __init__(self, files: Files) -> None:
        self._files = self.vault = Vault(files)
        """The vault through which every file is read and written, since a locked manager's secret files are sealed."""
        if files.read(LEAVING_FILE) is not None:
            self.erase()

    @property
    def root(self) -> Path:
        return self._files.root

    def path(self, name: str) -> Path:
        """Return the path of `raft`, `agent`, `tasks`, `swarm.sock` or `swarm.log`. If the path names a directory, the
        caller must create that directory with mode 0700.
        """
        return self._files.root / name

    def close(self) -> None:
        self._files.close()

    # --- identity and settings ------------------------------------------------------------------------------------
    def node(self) -> NodeFile | None:
        """Load the node's identity and settings. Return None if the directory does not belong to a cluster yet."""
        data = self._files.read(NODE_FILE)
        if data is None:
            return None
        node = self._decode_node(data)
        if self._has_left_raft():
            return evolve(node, raft_id=RaftId(0))
        member = self._files.read(MEMBER_FILE) or b""
        return evolve(node, raft_id=RaftId(int(member))) if member.isdigit() else node

    def require_node(self) -> NodeFile:
        """Load the node's identity and settings. Raises NOT_FOUND if the directory does not belong to a cluster."""
        node = self.node()
        if node is None:
            raise StateDirError(
                ErrorCode.NOT_FOUND,
                f"{self.root} contains no node state: create a cluster with `swarm up` or join one with `swarm join`",
            )
        return node

    def require_empty(self) -> None:
        """Raise EXISTS if the directory already belongs to a cluster."""
        node = self.node()
        if node is not None:
            flag = format_state_dir_flag(self.root)
            raise StateDirError(
                ErrorCode.EXISTS,
                f"{self.root} already belongs to node {node.node_id} of cluster {node.cluster_id}: start that node "
                f"with `swarm up{flag}`, remove the node from its cluster with `swarm leave{flag}`, or use another "
                "directory with --state-dir",
            )

    def require_no_leftover_state(self) -> None:
        """Raise PRECONDITION if the directory holds a node's state but no `node.json`. Bootstrapping or joining a
        cluster would then overwrite that node's key.
        """
        if self.node() is None and not set(_DIRS_CREATED_AFTER_NODE_FILE).isdisjoint(self._files.list_names()):
            raise self._make_corruption_error(
                NODE_FILE, "the file is missing, but the directory contains other node state"
            )

    def has_raft_directory(self) -> bool:
        """Return True if the `raft` directory exists, meaning that a Raft log exists or was about to be created. The
        node may then hold entries that it has acknowledged.
        """
        return "raft" in self._files.list_names()

    def save_node(self, node: NodeFile) -> None:
        """Replace `node.json`. Raises PRECONDITION if the directory belongs to another node."""
        before = self.node()
        if before is not None and (before.node_id, before.cluster_id) != (node.node_id, node.cluster_id):
            raise StateDirError(
                ErrorCode.PRECONDITION,
                f"{self.root} belongs to node {before.node_id} of cluster {before.cluster_id}, not to node "
                f"{node.node_id} of cluster {node.cluster_id}",
            )
        if self._has_left_raft():
            # Clear the old ID before removing the marker, and write the new ID afterward: the marker would invalidate
            # it too.
            self._write_node(evolve(node, raft_id=RaftId(0)))
            self._files.remove(LEFT_RAFT_FILE)
        self._write_node(node)

    def save_raft_id(self, raft_id: RaftId) -> None:
        """Store the Raft ID of the log's owner in a file next to the Raft log. Do nothing if the disk is full.

        The record takes precedence over `node.json`, since a stale copy of that file would otherwise make the node
        discard its log.
        """
        with suppress(StateDirError):
            if self._files.read(MEMBER_FILE) != (content := str(raft_id).encode()):
                self._files.write(MEMBER_FILE, content)

    def load_hold(self) -> Hold:
        """Load the hold of an upgrade that has not been finalized. An unreadable file counts as a damaged one."""
        try:
            return parse_hold(self._files.read(HELD_VERSION_FILE))
        except StateDirError:
            return parse_hold(b"")

    def save_hold(self, version: int) -> None:
        """Hold the node at a protocol version from its next start."""
        self._files.write(HELD_VERSION_FILE, f"{version}\n".encode())

    def load_no_leader_alert(self) -> tuple[str, Instant] | None:
        """Return the ID and the firing time of this manager's unresolved alert, or None. A corrupt file counts as none."""
        try:
            alert_id, fired_at = parse_json(self._files.read(NO_LEADER_ALERT_FILE) or b"null")
            return str(alert_id), Instant(float(fired_at))
        except (ValueError, TypeError, StateDirError):
            return None

    def save_no_leader_alert(self, alert_id: str, fired_at: Instant) -> None:
        """Record that this manager has alerted that it has no leader. Do nothing if the disk is full."""
        with suppress(StateDirError):
            self._files.write(NO_LEADER_ALERT_FILE, json.dumps([alert_id, fired_at]).encode())

    def remove_no_leader_alert(self) -> None:
        """Record that the alert has been resolved."""
        with suppress(StateDirError):
            self._files.remove(NO_LEADER_ALERT_FILE)

    # --- usage history --------------------------------------------------------------------------------------------
    def load_usage(self, slots: Iterable[int]) -> list[bytes]:
        """Return the contents of those slots of the usage history that exist and can be read."""
        contents = []
        for slot in slots:
            with suppress(StateDirError):
                if data := self._files.read(f"{USAGE_DIRECTORY}/{slot}"):
                    contents.append(data)
        return contents

    def save_usage(self, slot: int, data: bytes) -> None:
        """Replace one slot of the usage history. Raises `StateDirError`."""
        self._files.write(f"{USAGE_DIRECTORY}/{slot}", data)

    # --- credentials ----------------------------------------------------------------------------------------------
    def credentials(self) -> Credentials | None:
        """Load the certificate, key and roots, or return None before the first join. Validity periods are not checked."""
        identity, roots = self._files.read(IDENTITY_FILE), self._files.read(ROOTS_FILE)
        if identity is None:
            return None
        if roots is None:
            raise self._make_corruption_error(ROOTS_FILE, "the file is missing")
        try:
            load_certificates(roots)
        except CertificateError as error:
            raise self._make_corruption_error(ROOTS_FILE, str(error)) from None
        try:
            credentials = decode_identity(identity, roots)
            peer = parse_peer(credentials.certificate_pem)
        except CertificateError as error:
            raise self._make_corruption_error(IDENTITY_FILE, str(error)) from None
        node = self.node()
        if node is not None and (node.node_id, node.cluster_id) != (peer.node_id, peer.cluster_id):
            raise self._make_corruption_error(
                IDENTITY_FILE,
                f"the certificate belongs to node {peer.node_id} of cluster {peer.cluster_id}, but {NODE_FILE} "
                "names another node",
            )
        return credentials

    def require_credentials(self) -> Credentials:
        """Load the certificate, key and roots. If they are missing, report the directory as corrupt."""
        credentials = self.credentials()
        if credentials is None:
            raise self._make_corruption_error(IDENTITY_FILE, "the file is missing")
        return credentials

    def roots(self) -> bytes:
        """Return the trust roots, or empty bytes if they are missing. This works on a locked manager too."""
        return self._files.read(ROOTS_FILE) or b""

    def save_credentials(self, credentials: Credentials) -> None:
        """Replace the roots, then the key and certificate together.

        A crash in between is harmless as long as the new roots still accept the old certificate, which the CA ensures.
        """
        self._files.write(ROOTS_FILE, credentials.root_pem, mode=0o644)
        self._files.write(IDENTITY_FILE, encode_identity(credentials.certificate_pem, credentials.key_pem))

    def load_tunnel_keys(self) -> tuple[TunnelKeyPair, ...]:
        """Load this node's tunnel keys, oldest first. Return an empty tuple if the file is missing or corrupt, because
        the node can simply generate new keys.
        """
        data = self._files.read(TUNNEL_FILE)
        try:
            return () if data is None else cattrs.structure(parse_json(data), tuple[TunnelKeyPair, ...])
        except (ValueError, TypeError, cattrs.BaseValidationError):
            return ()

    def save_tunnel_keys(self, keys: tuple[TunnelKeyPair, ...]) -> None:
        """Replace the stored keys. Raises `StateDirError` if they cannot be written."""
        self._files.write(TUNNEL_FILE, json.dumps(cattrs.unstructure(keys)).encode())

    def load_tunnel_nodes(self) -> frozenset[NodeId]:
        """Load the nodes that have responded through this node's tunnels. The set is empty if the file is missing or
        corrupt.
        """
        try:
            return frozenset(map(NodeId, parse_json(self._files.read(TUNNEL_NODES_FILE) or b"[]")))
        except (ValueError, TypeError):
            return frozenset()

    def save_tunnel_nodes(self, nodes: frozenset[NodeId]) -> None:
        """Save the nodes whose traffic must stay encrypted across a daemon restart. Raises `StateDirError` if they
        cannot be written.
        """
        self._files.write(TUNNEL_NODES_FILE, json.dumps(sorted(nodes)).encode())

    def load_or_create_join(self, entropy: Entropy) -> PendingJoin:
        """Return the key and nonce of an interrupted join, or create new ones and persist them before they are used."""
        data = self._files.read(JOIN_FILE)
        pending_join = None if data is None else decode_join(data)
        if pending_join is None:  # restarting the join loses nothing
            pending_join = make_pending_join(entropy)
            self._files.write(JOIN_FILE, encode_join(pending_join))
        return pending_join

    def clear_pending_join(self) -> None:
        """Delete the record of the pending join."""
        self._files.remove(JOIN_FILE)

    def save_recovery_marker(self, arguments: str) -> None:
        """Record the arguments of the `swarm recover` that creates this node, or delete the record if they are empty."""
        if arguments:
            self._files.write(RECOVERY_FILE, arguments.encode())
        else:
            self._files.remove(RECOVERY_FILE)

    def save_bootstrap(self, bootstrap: BootstrapData) -> None:
        """Persist the bootstrap data until `clear_bootstrap` is called, so that a crash before the first commit loses nothing."""
        self._files.write(BOOTSTRAP_FILE, encode_bootstrap(bootstrap))

    def load_bootstrap(self) -> BootstrapData | None:
        """Load the bootstrap data that the first leader has yet to commit to the store. Return None if the data has
        been committed, or if this node joined an existing cluster.
        """
        data = self._files.read(BOOTSTRAP_FILE)
        if data is None:
            return None
        try:
            return decode_bootstrap(data)
        except ValueError as error:
            raise self._make_corruption_error(BOOTSTRAP_FILE, str(error)) from None

    def clear_bootstrap(self) -> None:
        """Delete the bootstrap data, including the root key, now that the store has it."""
        self._files.remove(BOOTSTRAP_FILE)

    # --- a manager's data -----------------------------------------------------------------------------------------
    def ensure_data_key(self, entropy: Entropy) -> bytes:
        """Return the key that encrypts the Raft log, creating it if necessary. Raises PRECONDITION if its file is corrupt."""
        return self.ensure_data_keys(entropy)[0]

    def ensure_data_keys(self, entropy: Entropy) -> tuple[bytes, ...]:
        """Return the current data key, creating it if necessary, followed by the older keys that may still encrypt
        parts of the log.
        """
        data = self._files.read(DATA_KEY_FILE)
        if data is None:
            return self._save_data_keys((entropy.bytes(DATA_KEY_BYTES),))
        try:
            return decode_data_keys(data)
        except CertificateError as error:
            raise self._make_corruption_error(DATA_KEY_FILE, str(error)) from None

    def add_data_key(self, entropy: Entropy) -> bytes:
        """Start a data key rotation: generate a new key, persist it alongside the old ones, and return it."""
        return self._save_data_keys((entropy.bytes(DATA_KEY_BYTES), *self.ensure_data_keys(entropy)))[0]

    def retire_data_keys(self, entropy: Entropy) -> None:
        """Delete all data keys except the newest. The whole log must already be encrypted with the newest key."""
        self._save_data_keys(self.ensure_data_keys(entropy)[:1])

    def erase_raft(self) -> None:
        """Delete a manager's Raft data. The key is deleted first, which makes the rest unreadable.

        A Raft ID that is still in `node.json` is also marked invalid, because an ID without a log would mean that the
        manager had lost its log.
        """
        node = self.node()
        if node is not None and node.raft_id:
            with suppress(StateDirError):
                self._files.write(LEFT_RAFT_FILE, b"")
        with suppress(StateDirError):
            self.vault.reset_generation()
        self._files.remove(DATA_KEY_FILE)
        self._files.remove("raft")
        self.vault.reset_generation()  # retry, in case the disk was full before

    def erase(self) -> None:
        """Delete all cluster state. If interrupted, the deletion is completed when the directory is next opened."""
        self._files.write(LEAVING_FILE, b"")
        for name in _ERASE_ORDER:
            self._files.remove(name)
        self._files.remove(LEAVING_FILE)

    # --- helpers --------------------------------------------------------------------------------------------------
    def _save_data_keys(self, keys: tuple[bytes, ...]) -> tuple[bytes, ...]:
        self._files.write(DATA_KEY_FILE, encode_data_keys(keys))
        return keys

    def _has_left_raft(self) -> bool:
        return self._files.read(LEFT_RAFT_FILE) is not None

    def _write_node(self, node: NodeFile) -> None:
        self._files.write(NODE_FILE, encode_node(node))

    def _decode_node(self, data: bytes) -> NodeFile:
        try:
            return decode_node(data)
        except NewerFormatError as error:
            raise StateDirError(
                ErrorCode.PRECONDITION, f"{self.root / NODE_FILE} {error}: run that version instead"
            ) from None
        except ValueError as error:
            raise self._make_corruption_error(NODE_FILE, str(error)) from None

    def _make_corruption_error(self, name: str, reason: str) -> StateDirError:
        advice = (
            "Restore the file from a backup; or erase the directory and join the cluster again with a new token "
            "(then remove this node's old record with `swarm node rm`)"
        )
        if name == DATA_KEY_FILE:
            advice = "Restore the file from a backup; or, if other managers have a quorum, erase the directory and join again"
        return StateDirError(
            ErrorCode.PRECONDITION,
            f"{self.root / name} is damaged: {reason}. {advice}",
            {"path": str(self.root / name)},
        )


def open_state_dir(path: Path) -> StateDir:
    """Lock the state directory for this process, creating it if it is missing.

    Raises `StateDirError` with EXISTS if a running node is using it (details: `pid`), with DENIED if it is not
    writable, and with PRECONDITION if it holds unrelated files or its path is too long for a socket.
    """
    root = path.absolute()
    if len(os.fsencode(root / SOCKET_NAME)) > SOCKET_PATH_BYTES_MAX:
        raise StateDirError(
            ErrorCode.PRECONDITION,
            f"the path {root} is too long: together with the socket's file name, the path must not exceed "
            f"{SOCKET_PATH_BYTES_MAX} bytes; specify a shorter path with --state-dir",
        )
    check_no_foreign_files(root)
    files = lock_directory(root)
    try:
        return StateDir(files)
    except BaseException:
        files.close()
        raise
