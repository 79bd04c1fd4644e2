"""The story of docs/volumes.md. A file in the volume shows which version of the data a service or directory has."""

from __future__ import annotations

import json
import re

from swarm.model.objects import UNLIMITED_LEASE_S
from swarm.testing.daemons import wait_until
from tests.lab.journey.guide import Guide, occurs

READ_NOTE = "swarm exec notes_app -- cat /data/note"
INSPECT = "swarm volume inspect notes_data"
LIST_TASKS = "swarm svc ps notes_app --filter desired-state=running --format json"


class Story(Guide):
    @occurs(4)
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @occurs(2)
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    def write_note(self) -> None:
        self.run("swarm exec notes_app -- sh -c 'echo original >/data/note'")

    @occurs(2)
    def check_note(self) -> None:
        self.expect(READ_NOTE, "original")

    def wait_for_expiring_lease(self) -> None:
        """A release sets `on_loss` last, so the task keeps its unlimited lease until the next renewal."""

        def has_expiring_lease() -> bool:
            (view,) = json.loads(self.reader.machines["m1"].run(LIST_TASKS))
            return view["task"]["lease"]["outstanding_s"] < UNLIMITED_LEASE_S

        wait_until(has_expiring_lease, "m2 enforces a lease that expires", timeout_s=20)

    def power_off(self) -> None:
        self.run("swarm exec notes_app -- sh -c 'echo last write >>/data/starts'")
        self.reader.lab.power_off("m2")

    def power_on(self) -> None:
        self.reader.lab.power_on("m2")

    def read_date(self) -> None:
        self.reader.placeholders["lost-DATE"] = re.findall(r"m2:notes_data\.(lost-[\w-]+)", self.reader.last_output)[0]

    def check_old_data(self) -> None:
        assert "last write" in self.reader.last_output

    def check_prune(self) -> None:
        assert "diverged" not in self.run(INSPECT)
        self.check_note()

    def check_import(self) -> None:
        self.expect("swarm volume export notes-staging_data | tar -xO --wildcards '*note'", "original")

    def check_data_is_kept(self) -> None:
        notes = "cat /var/lib/docker/volumes/notes_data/_data/note"
        assert any("original" in self.reader.machines[name].attempt(notes).stdout for name in ("m1", "m3"))
