"""Reports the managers whose SSH account does not accept exactly the users' keys. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from swarm.model.users import SshAccountProblem
from swarm.plan.doctor.facts import Check, Finding


def check_ssh_access(problems: Mapping[str, SshAccountProblem | None]) -> Iterator[Finding]:
    """Yield a finding for each manager with a problem. `problems` has each manager that answered, by name.

    A cluster may have a manager without SSH on purpose, so the findings are suggestions while another manager works.
    """
    has_access = None in problems.values()
    for name, problem in problems.items():
        if problem is not None:
            text = f"SSH access to this manager does not match the users' keys: {problem.text}"
            yield Finding(Check.ACCESS, text, problem.remedy, node=name, on=name, is_suggestion=has_access)
