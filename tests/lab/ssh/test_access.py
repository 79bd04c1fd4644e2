"""Gives a colleague and a CI job access through real sshd, and checks that their keys reach nothing but the managers."""

from __future__ import annotations

import json
import re
import shlex
import subprocess

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.servers import CLIENT_NEEDS, SshLab
from tests.lab.trees import Tree

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS)]

WAIT_S = 300
"""The limit for every wait. It only ends a hang."""
KEYS_FILE = "/etc/swarm-login/.ssh/authorized_keys"
AS_ANNA = "export XDG_CONFIG_HOME=~/anna; "
SSH_CONFIG = "Match user swarm-login\n  IdentitiesOnly yes\n  IdentityFile ~/key\nHost first\n  HostName m1\n"


def attempt(lab: SshLab, script: str) -> subprocess.CompletedProcess[str]:
    return lab.run_client("sh", "-c", script)


def run(lab: SshLab, script: str) -> subprocess.CompletedProcess[str]:
    done = attempt(lab, script)
    assert done.returncode == 0, (script, done.stdout, done.stderr)
    return done


def check_refused(lab: SshLab, script: str, reason: str) -> None:
    done = attempt(lab, script)
    assert done.returncode and reason in done.stderr, (script, done.stdout, done.stderr)


def check_key_has_no_shell(lab: SshLab) -> None:
    for command in ("ssh swarm-login@m1", "ssh -tt swarm-login@m1 id", "ssh swarm-login@m1 cat /etc/passwd"):
        done = attempt(lab, command)
        assert done.returncode and not done.stdout, done
    check_refused(lab, "ssh swarm-login@m1 id", "no shell")
    check_refused(lab, "scp swarm-login@m1:/etc/passwd copy", "Connection closed")
    check_refused(lab, "ssh -W 127.0.0.1:22 swarm-login@m1", "administratively prohibited")
    forward = "ssh -N -oExitOnForwardFailure=yes -R 7000:127.0.0.1:22 swarm-login@m1"
    check_refused(lab, f"timeout 60 {forward}", "forwarding failed")
    assert not lab["m1"].run("find /etc/swarm-login ! -user root -o -perm /022")


def check_remedy_for_sshd(lab: SshLab) -> None:
    """Harden a manager as its owner might, and run what `doctor` prints."""
    settings = "AllowUsers root\nAuthorizedKeysFile /root/.ssh/authorized_keys\nDisableForwarding yes\n"
    lab["m2"].run("cat >/etc/ssh/sshd_config.d/zz.conf; systemctl restart ssh", stdin=settings.encode())
    check_refused(lab, "ssh swarm-login@m2", "Permission denied")
    findings = json.loads(lab.swarm("doctor", "--format", "json").stdout)["findings"]
    (finding,) = [finding for finding in findings if "SSH" in finding["text"]]
    assert finding["node"] == "m2"
    lab["m2"].run(finding["remedy"])
    wait_until(lambda: "key works" in attempt(lab, "ssh swarm-login@m2").stderr, "sshd has restarted", WAIT_S)
    run(lab, "ssh root@m2 true")
    check_refused(lab, "ssh admin@m2 true", "Permission denied")
    assert "SSH" not in lab.swarm("doctor").stdout


def count_managers(lab: SshLab) -> int:
    return sum(bool(view["node"]["manager"]) for view in json.loads(run(lab, "swarm node ls --format json").stdout))


def test_key_reaches_only_the_managers_while_its_user_exists(lab: SshLab) -> None:
    for name in ("m1", "m2", "m3"):
        lab.add(name, Tree.PREPARED)
    (lab.home / ".ssh/config").write_text(SSH_CONFIG)
    run(lab, "swarm setup admin@first && swarm node add root@m2 root@m3; ssh-keygen -q -t ed25519 -N '' -f key")
    assert lab["m1"].attempt("id swarm-login").returncode, "a cluster without keys gets no account"

    check_refused(lab, "swarm user add anna --role admin --ssh-key key", "private key")
    added = run(lab, "swarm user add anna --role admin --ssh-key key.pub")
    assert "warning" not in added.stderr and added.stdout.split()[-1] == "ssh://swarm-login@m1"
    run(lab, AS_ANNA + added.stdout.splitlines()[-1])
    run(lab, AS_ANNA + "swarm svc create --name web -- sleep 9000 && head -c 5000000 /dev/urandom >sent")
    run(lab, AS_ANNA + "swarm cp sent web:/tmp/copy && swarm cp web:/tmp/copy returned && cmp sent returned")
    check_key_has_no_shell(lab)

    assert lab["m2"].attempt(f"test -e {KEYS_FILE}").returncode, "a worker gets no keys"
    run(lab, "swarm node promote m2 m3")
    for name in ("m2", "m3"):
        wait_until(lambda: not lab[name].attempt(f"test -e {KEYS_FILE}").returncode, "it has the keys", WAIT_S)  # noqa: B023
    check_remedy_for_sshd(lab)

    created, invited = run(lab, "swarm user token anna"), run(lab, "swarm user invite anna")
    addresses = re.findall(r"SWARM_ADDRESS to (\S+)", created.stderr)[0]
    assert addresses == ",".join(f"ssh://swarm-login@m{number}" for number in (1, 2, 3))
    as_pipeline = f"SWARM_TOKEN={created.stdout.strip()} SWARM_ADDRESS={shlex.quote(addresses)}"
    lab["m1"].run("systemctl stop swarm")
    assert "web" in run(lab, f"{as_pipeline} swarm svc ls").stdout
    assert "web" in run(lab, f"{AS_ANNA}{invited.stdout.splitlines()[-1]} && swarm svc ls").stdout
    lab["m1"].run("systemctl start swarm")
    wait_until(lambda: "unreachable" not in run(lab, "swarm node ls").stdout.lower(), "m1 is back", WAIT_S)

    run(lab, "swarm node demote m3")
    wait_until(lambda: lab["m3"].attempt(f"test -e {KEYS_FILE}").returncode, "m3 has dropped the keys", WAIT_S)
    wait_until(lambda: count_managers(lab) == 2, "the demotion is recorded", WAIT_S)

    shared = "ssh -S master swarm-login@m1"
    run(lab, f"{shared} -M -N -f >/dev/null 2>&1")
    assert not run(lab, "swarm user rm anna").stderr
    check_refused(lab, f"{shared} id", "no longer has access")
    run(lab, f"{shared} -O exit")
    check_refused(lab, "ssh swarm-login@m1", "Permission denied")
    check_refused(lab, AS_ANNA + "swarm svc ls", "--ssh-key")
    assert "web" in run(lab, "swarm svc ls").stdout
