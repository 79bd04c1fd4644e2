"""Runs this member's etcd. Its clients and its peers must present the members' certificate."""

import json
import secrets
import shutil
import signal
import socket
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from credentials import CERTIFICATE, KEY
from processes import check_running, run_child, wait_until

NAME = socket.gethostname()
PEER_URL = f"https://{NAME}:2380"
DIRECTORY = Path("/data/etcd")
OWNER = DIRECTORY / "owner"
"""Names the member, once it votes. Without this file, the directory is left from an interrupted start."""
PROMOTION_ATTEMPTS = 60
_OPTIONS = f"""
    --name {NAME} --data-dir {DIRECTORY} --log-level error
    --auto-compaction-retention 1h --snapshot-count 10000 --max-snapshots 2 --max-wals 2
    --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls https://{NAME}:2379
    --listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls {PEER_URL}
    --client-cert-auth --trusted-ca-file {CERTIFICATE} --cert-file {CERTIFICATE} --key-file {KEY}
    --peer-client-cert-auth --peer-trusted-ca-file {CERTIFICATE} --peer-cert-file {CERTIFICATE} --peer-key-file {KEY}
    --experimental-peer-skip-client-san-verification
""".split()


class Refused(Exception):
    pass


def control(host, *arguments):
    """Run etcdctl against a member, and return its output."""
    options = f"--endpoints https://{host}:2379 --cacert {CERTIFICATE} --cert {CERTIFICATE} --key {KEY}"
    done = subprocess.run(["etcdctl", *options.split(), *arguments], capture_output=True, text=True)
    if done.returncode:
        raise Refused(f"etcdctl {' '.join(arguments[:2])}: {done.stderr.strip().splitlines()[-1]}")
    return done.stdout


def read_owner():
    return OWNER.read_text() if OWNER.exists() else None


def resume():
    return _run("existing", [f"{NAME}={PEER_URL}"])


@contextmanager
def form(has_quorum):
    """Run a new cluster that has only this member."""
    _erase()
    with _run("new", [f"{NAME}={PEER_URL}"], "--initial-cluster-token", secrets.token_hex(8)) as child:
        wait_until(has_quorum, child)
        _write_owner()
        yield child


@contextmanager
def join(peer):
    """Replace this member's entry in the peer's cluster, because a member that has forgotten its votes must not vote.

    The new member is a learner until it has caught up, so an interruption does not cost the cluster its quorum.
    """
    _erase()
    for member in _list_members(peer):
        if PEER_URL in member["peerURLs"]:
            control(peer, "member", "remove", f"{member['ID']:x}")
    added = json.loads(control(peer, "member", "add", NAME, "--learner", "--peer-urls", PEER_URL, "--write-out=json"))
    members = [f"{member.get('name', NAME)}={member['peerURLs'][0]}" for member in added["members"]]
    with _run("existing", members) as child:
        _promote(peer, added["member"]["ID"], child)
        _write_owner()
        yield child


def _promote(peer, member_id, child):
    for _ in range(PROMOTION_ATTEMPTS):
        time.sleep(1)
        check_running(child)
        with suppress(Refused):  # The learner has not caught up.
            control(peer, "member", "promote", f"{member_id:x}")
        if any(member["ID"] == member_id and not member.get("isLearner") for member in _list_members(peer)):
            return
    raise Refused("this etcd member did not catch up")


def _list_members(peer):
    return json.loads(control(peer, "member", "list", "--write-out=json"))["members"]


def _run(state, members, *options):
    cluster = ["--initial-cluster-state", state, "--initial-cluster", ",".join(members)]
    return run_child(["etcd", *_OPTIONS, *cluster, *options], signal.SIGTERM)


def _erase():
    OWNER.unlink(missing_ok=True)
    subprocess.run(["sync", "--file-system", "/data"], check=True)
    if DIRECTORY.exists():
        shutil.rmtree(DIRECTORY)


def _write_owner():
    draft = OWNER.with_suffix(".new")
    draft.write_text(NAME)
    subprocess.run(["sync", draft], check=True)
    draft.rename(OWNER)
    subprocess.run(["sync", DIRECTORY], check=True)
