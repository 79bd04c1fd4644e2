"""Upgrades a cluster of an earlier release under load, uses it, takes it back, upgrades it again and finalizes.

Three customers keep placing orders: over HTTPS on new connections, on kept connections, and through a published port. The
test fails if an order fails, if a confirmed row is missing, or if the replacement of a program restarts any task.

The first upgrade sends the client's own program, and the second the Debian package. The host must be otherwise idle: if a
daemon needs more than 14 seconds to restart, the leases of its at-most-one tasks expire.
"""

from __future__ import annotations

import pytest

from swarm.model.features import VERSION
from tests.lab.ledger import Order
from tests.lab.packages import build_package
from tests.lab.servers import CLIENT_NEEDS, SshLab
from tests.lab.ssh.handover.shop import SERVERS, Shop
from tests.lab.ssh.release import needs_release
from tests.released.releases import HELD_RELEASE, LAST_RELEASE, Release

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS), needs_release, pytest.mark.alone, pytest.mark.soak]

RESTORED_DATABASE = "--image postgres:17 --no-resolve-image --mount source=restored,target=/var/lib/postgresql/data"


def upgrade(shop: Shop, protocol: int, *options: str) -> None:
    """Run `swarm cluster upgrade` as the client. Afterward, all nodes must report this protocol version."""
    with shop.quiet_step(" ".join(("swarm cluster upgrade", *options))):
        done = shop.lab.swarm("cluster", "upgrade", *SERVERS, *options)
        assert done.returncode == 0, done.stderr
        warnings = [line for line in done.stderr.splitlines() if line.startswith("warning")]
        if len(warnings) != options.count("--finalize"):  # which says that it cannot be undone
            shop.fail(f"the warnings were {warnings}")
        shop.log(done.stdout.strip())
    assert shop.list_protocols() == {protocol}


def use_held_cluster(shop: Shop) -> list[Order]:
    """Deploy and back up with the new program. Return the orders that the backup must have."""
    with shop.step("deploying and backing up while the upgrade is held"):
        shop.deploy("shop", 2)
        shop.deploy("notes", 1)
        shop.swarm("exec notes_editor -- sh -c 'echo held >/pages/note'")
        shop.swarm("volume backup notes_pages")
        backed_up = shop.ledger.list_confirmed()
        shop.swarm("volume backup shop_pgdata")
    return backed_up


def use_old_release(shop: Shop, backed_up: list[Order]) -> None:
    """Let the old release run, update, move and restore what the new program has created."""
    with shop.quiet_step("deploying the same files with the old release"):
        shop.deploy("shop", 2)
        shop.deploy("notes", 1)
    with shop.step("updating, moving and restoring with the old release"):
        shop.deploy("shop", 3)
        shop.deploy("notes", 2)
        home = shop.find_server("notes_editor")
        shop.swarm(f"volume move notes_pages {SERVERS[SERVERS.index(home) - 1]}")
        shop.wait_for_output("exec notes_editor -- cat /pages/note", "held")
        assert shop.find_server("notes_editor") != home
        shop.swarm("exec notes_editor -- rm /pages/note")
        shop.swarm("volume restore notes_pages --yes")
        shop.wait_for_output("exec notes_editor -- cat /pages/note", "held")
        shop.swarm("volume restore shop_pgdata --as restored")
        shop.swarm(f"svc create --name restored {RESTORED_DATABASE}")
        shop.check_rows("restored", backed_up)
        shop.swarm("volume backup shop_pgdata")


@pytest.mark.parametrize("release", [LAST_RELEASE, HELD_RELEASE], ids=lambda release: release.commit)
def test_handover_disturbs_no_order_or_task(lab: SshLab, release: Release) -> None:
    package, shop = build_package(), Shop(lab)
    shop.install(release)
    shop.open()
    with shop.serve_customers():
        upgrade(shop, release.protocol)
        backed_up = use_held_cluster(shop)
        upgrade(shop, release.protocol, "--undo")
        use_old_release(shop, backed_up)
        upgrade(shop, release.protocol, "--package", str(package))
        upgrade(shop, VERSION, "--finalize")
        with shop.quiet_step("deploying the same files after the upgrade"):
            shop.deploy("shop", 3)
            shop.deploy("notes", 2)
    shop.check_servers()
    assert not shop.violations, "\n".join(shop.violations)
