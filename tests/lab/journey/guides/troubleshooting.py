"""Types into the interactive commands of docs/troubleshooting.md, and checks what the page claims."""

from __future__ import annotations

from tests.lab.journey.guide import Guide, at


class Story(Guide):
    @at("Start with the doctor", "Ask the cluster to explain")
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @at("For the reason behind")
    def check_history(self) -> None:
        assert "@alice" in self.reader.last_output

    @at("Name a service, a slot")
    def check_raft_log(self) -> None:
        assert "shop_web.1" in self.reader.last_output

    @at("For an interactive shell")
    def type_into_shell(self) -> None:
        self.reader.answers = ["test -t 0 && whoami; exit"]

    @at("Command lines are recorded")
    def check_shell_and_events(self) -> None:
        assert "nobody" in self.reader.last_output
        self.expect("swarm events --since 1h --until 0s --filter action=exec", "select item from orders")

    @at("exits with its exit code")
    def check_exit_code(self) -> None:
        assert self.reader.type_in("swarm run shop_web -- sh -c 'exit 7'").returncode == 7

    @at("Files that you copy into a container")
    def check_copies(self) -> None:
        self.run("cmp app.py deployed.txt; rm deployed.txt")
        assert self.run("swarm exec shop_web.2 -- stat -c %U /tmp/deployed.txt") == "root"

    @at("forward a port of your workstation")
    def interrupt_forwarding(self) -> None:
        self.reader.interrupts_next_block = True
