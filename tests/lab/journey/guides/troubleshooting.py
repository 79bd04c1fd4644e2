"""Types into the interactive commands of docs/troubleshooting.md, and checks what the page claims."""

from __future__ import annotations

from tests.lab.journey.guide import Guide, occurs


class Story(Guide):
    @occurs(2)
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    def check_history(self) -> None:
        assert "@alice" in self.reader.last_output

    def check_raft_log(self) -> None:
        assert "shop_web.1" in self.reader.last_output

    def type_into_shell(self) -> None:
        self.reader.answers = ["test -t 0 && whoami; exit"]

    def check_shell_and_events(self) -> None:
        assert "nobody" in self.reader.last_output
        self.expect("swarm events --since 1h --until 0s --filter action=exec", "select item from orders")

    def check_exit_code(self) -> None:
        assert self.reader.type_in("swarm run shop_web -- sh -c 'exit 7'").returncode == 7

    def check_copies(self) -> None:
        self.run("cmp app.py deployed.txt; rm deployed.txt")
        assert self.run("swarm exec shop_web.2 -- stat -c %U /tmp/deployed.txt") == "root"

    def interrupt_forwarding(self) -> None:
        self.reader.interrupts_next_block = True
