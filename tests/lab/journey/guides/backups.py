"""The story of docs/backups.md. An order that is placed after the backup shows which data the database has."""

from __future__ import annotations

import re

from tests.lab.journey.guide import Guide, occurs

SQL = "swarm exec shop_db -- psql -U shop -Atc"


class Story(Guide):
    def save_compose_file(self) -> None:
        self.run("cp compose.yaml ~/before-backups.yaml")

    def check_schedule(self) -> None:
        self.expect("swarm volume inspect shop_pgdata", "8,14d,4w,12m")

    def place_later_order(self) -> None:
        self.run(f"""{SQL} "insert into orders (item) values ('quinces')" """)

    def choose_backup(self) -> None:
        self.reader.placeholders["BACKUP-ID"] = re.findall(r"^(\w+) .* vault ", self.reader.last_output, re.MULTILINE)[
            0
        ]

    @occurs(2)
    def confirm(self) -> None:
        self.reader.answers = ["y"]

    def check_restore(self) -> None:
        assert self._list_items() & {"apples", "quinces"} == {"apples"}

    def check_undo(self) -> None:
        assert self._list_items() >= {"apples", "quinces"}

    def return_to_first_target(self) -> None:
        """Leave the shop as the next guide expects it."""
        self.run("mv ~/before-backups.yaml compose.yaml; swarm stack deploy shop; swarm backup-target rm vault")

    def _list_items(self) -> set[str]:
        return set(self.run(f"{SQL} 'select item from orders'").split())
