"""The story of docs/volumes.md. A file in the volume shows which version of the data a service or directory has."""

from __future__ import annotations

import re

from tests.lab.journey.guide import Guide, at

READ_NOTE = "swarm exec notes_app -- cat /data/note"
INSPECT = "swarm volume inspect notes_data"


class Story(Guide):
    @at("The list soon shows", "In about a minute", "all the versions of its data", "To delete the data")
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @at("It lists them and asks first", "To permanently delete a directory")
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    @at("Name the volume and its new server")
    def write_note(self) -> None:
        self.run("swarm exec notes_app -- sh -c 'echo original >/data/note'")

    @at("No write is lost", "The cluster still waits for you")
    def check_note(self) -> None:
        self.expect(READ_NOTE, "original")

    @at("power off m2")
    def power_off(self) -> None:
        self.run("swarm exec notes_app -- sh -c 'echo last write >>/data/starts'")
        self.reader.lab.power_off("m2")

    @at("Power m2 on again")
    def power_on(self) -> None:
        self.reader.lab.power_on("m2")

    @at("Use the date from the list")
    def read_date(self) -> None:
        self.reader.placeholders["lost-DATE"] = re.findall(r"m2:notes_data\.(lost-[\w-]+)", self.reader.last_output)[0]

    @at("To run the service on the old data instead")
    def check_old_data(self) -> None:
        assert "last write" in self.reader.last_output

    @at("The command never deletes")
    def check_prune(self) -> None:
        assert "diverged" not in self.run(INSPECT)
        self.check_note()

    @at("If the volume already has data")
    def check_import(self) -> None:
        self.expect("swarm volume export notes-staging_data | tar -xO --wildcards '*note'", "original")

    @at("deletes neither its data nor its backups")
    def check_data_is_kept(self) -> None:
        notes = "cat /var/lib/docker/volumes/notes_data/_data/note"
        assert any("original" in self.reader.machines[name].attempt(notes).stdout for name in ("m1", "m3"))
