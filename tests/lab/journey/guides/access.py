"""Follows docs/access.md. Anna's machine is the workstation with another configuration directory."""

from __future__ import annotations

import re

from tests.lab.journey.guide import Guide, at
from tests.lab.journey.tutorial import HOST

AS_ANNA = "XDG_CONFIG_HOME=~/anna"


class Story(Guide):
    _as_pipeline = ""
    _unlock_key = ""
    _root = ""

    @at("Create it with her public SSH key")
    def provide_keys(self) -> None:
        key = self.run("cat ~/.ssh/id_ed25519.pub")
        self.reader.placeholders.update({"ANNAS-PUBLIC-KEY": key, "RUNNERS-PUBLIC-KEY": key})

    @at("Then add her to the cluster")
    def check_account_has_no_rights(self) -> None:
        self.run("ssh anna@203.0.113.1 'swarm --version && ! swarm svc ls'")

    @at("On her own machine")
    def become_anna(self) -> None:
        self.run(f"export {AS_ANNA}")

    @at("She can now deploy the shop")
    def work_as_anna(self) -> None:
        self.run("swarm stack deploy shop --build; swarm exec shop_db -- true; unset XDG_CONFIG_HOME")

    @at("A quota can also include")
    def check_quota(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm svc scale shop_web=51", "quota")

    @at("A deployer cannot use bind mounts")
    def check_privileges(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm svc update shop_web --mount-add type=bind,src=/srv,dst=/srv", "binds")

    @at("Store the token in your CI system")
    def store_token(self) -> None:
        token = self._find_in_output(r"SWARM-1-ACCESS-\S+")
        self._as_pipeline = f"SWARM_TOKEN={token} SWARM_ADDRESS=ssh://ci@203.0.113.1"
        self.reader.placeholders["TOKEN-ID"] = self._find_in_output(r"token (\w+) expires")

    @at("The audit log records every change")
    def check_token_revoked(self) -> None:
        self._check_refused(f"{self._as_pipeline} swarm svc ls", "token")

    @at("only admins can read it")
    def check_audit_is_private(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm audit", "admin")

    @at("When she leaves the team")
    def check_login_revoked(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm svc ls", "login")

    @at("Store the key in your password manager")
    def store_unlock_key(self) -> None:
        self._unlock_key = self._find_in_output(r"SWMKEY-1-\S+")
        self.reader.answers = [self._unlock_key]

    @at("To let the managers start unattended again")
    def check_new_key(self) -> None:
        assert self._find_in_output(r"SWMKEY-1-\S+") != self._unlock_key

    @at("The rotation ends every login")
    def note_root(self) -> None:
        self._root = self.run("swarm ca show --quiet")

    @at("Log in again, and look")
    def check_logged_out(self) -> None:
        self._check_refused("swarm svc ls", "no longer valid")

    @at("create new tokens for CI")
    def check_new_root(self) -> None:
        assert self.run("swarm ca show --quiet") != self._root
        self.expect(f"curl -sS https://{HOST}/orders/1", "apples")

    def _find_in_output(self, pattern: str) -> str:
        return re.findall(pattern, self.reader.last_output)[0]

    def _check_refused(self, command: str, reason: str) -> None:
        done = self.reader.type_in(command)
        assert done.returncode and reason in done.stdout, done.stdout
