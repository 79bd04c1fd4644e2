"""Follows docs/access.md. Anna's machine is the workstation with another configuration directory."""

from __future__ import annotations

import re

from tests.lab.journey.guide import Guide
from tests.lab.journey.reader import HOST

AS_ANNA = "XDG_CONFIG_HOME=~/annas-config"


class Story(Guide):
    _as_pipeline = ""
    _unlock_key = ""
    _root = ""

    def provide_keys(self) -> None:
        self.run("for name in anna anna-new runner; do ssh-keygen -q -t ed25519 -N '' -f ~/$name; done")
        self._offer_keys("anna", "runner")

    def _offer_keys(self, *names: str) -> None:
        lines = " ".join(f"'IdentityFile ~/{name}'" for name in names)
        self.run(f"printf '%s\\n' 'Match user swarm-login' 'IdentitiesOnly yes' {lines} >~/.ssh/config")

    def check_account_has_no_shell(self) -> None:
        self._check_refused("ssh swarm-login@203.0.113.3 id", "no shell")

    def become_anna(self) -> None:
        self.run(f"export {AS_ANNA}")

    def work_as_anna(self) -> None:
        self.run("swarm stack deploy shop --build; swarm exec shop_db -- true; unset XDG_CONFIG_HOME")

    def check_quota(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm svc scale shop_web=51", "quota")

    def check_privileges(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm svc update shop_web --mount-add type=bind,src=/srv,dst=/srv", "binds")

    def store_token(self) -> None:
        token = self._find_in_output(r"SWARM-1-ACCESS-\S+")
        self._as_pipeline = f"SWARM_TOKEN={token} SWARM_ADDRESS=ssh://swarm-login@203.0.113.1"
        self.reader.placeholders["TOKEN-ID"] = self._find_in_output(r"token (\w+) expires")

    def check_token_revoked(self) -> None:
        self._check_refused(f"{self._as_pipeline} swarm svc ls", "token")

    def check_audit_is_private(self) -> None:
        self._check_refused(f"{AS_ANNA} swarm audit", "admin")

    def check_login_revoked(self) -> None:
        self._offer_keys("anna")
        self._check_refused("ssh swarm-login@203.0.113.1 id", "Permission denied")
        self._offer_keys("anna-new")
        self._check_refused("ssh swarm-login@203.0.113.1 id", "key works")
        self._check_refused(f"{AS_ANNA} swarm svc ls", "login")

    def check_key_removed(self) -> None:
        self._check_refused("ssh swarm-login@203.0.113.2 id", "Permission denied")

    def store_unlock_key(self) -> None:
        self._unlock_key = self._find_in_output(r"SWMKEY-1-\S+")
        self.reader.answers = [self._unlock_key]

    def check_new_key(self) -> None:
        assert self._find_in_output(r"SWMKEY-1-\S+") != self._unlock_key

    def note_root(self) -> None:
        self._root = self.run("swarm ca show --quiet")

    def check_logged_out(self) -> None:
        self._check_refused("swarm svc ls", "no longer valid")

    def check_new_root(self) -> None:
        assert self.run("swarm ca show --quiet") != self._root
        self.expect(f"curl -sS https://{HOST}/orders/1", "apples")

    def _find_in_output(self, pattern: str) -> str:
        return re.findall(pattern, self.reader.last_output)[0]

    def _check_refused(self, command: str, reason: str) -> None:
        done = self.reader.type_in(command)
        assert done.returncode and reason in done.stdout, done.stdout
