"""The program that `test_program.py` starts as the lab's client. Its arguments are the actions to perform on m1."""

from __future__ import annotations

import json
import sys

from attrs import asdict

from swarm.commands.servers import packages, program
from swarm.commands.servers.session import open_servers, run_session
from swarm.model.ssh import parse_destination
from swarm.plan.servers.packages import check_software
from swarm.plan.servers.program import check_program


async def act_as_client(actions: list[str]) -> None:
    """Perform actions such as `stage=FILE` on a server, and print what it has then."""
    async with open_servers([parse_destination("admin@m1")], None) as (server,):
        problems = []
        for action, _, file in (text.partition("=") for text in actions):
            if action == "install_packages":
                problems = check_software(await packages.read_software(server))
                if not problems:
                    await packages.install_packages(server)
            elif action == "stage":
                loaded = program.load_program(file or None)
                problems = check_program(loaded, await program.read_installation(server))
                if not problems:
                    await program.stage(server, loaded)
            else:
                await getattr(program, action)(server)
            if problems:
                sys.exit("\n".join(problems))
        print(json.dumps(asdict(await program.read_installation(server))))


if __name__ == "__main__":
    run_session(lambda: act_as_client(sys.argv[1:]))
