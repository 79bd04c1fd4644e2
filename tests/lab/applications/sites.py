"""Writes and reads the content of WordPress, Gitea and Miniflux through their own APIs."""

from __future__ import annotations

import base64
import json
import xmlrpc.client
from http.client import HTTPConnection
from typing import Any, ClassVar
from urllib.parse import urlencode, urlsplit

from attrs import frozen

PASSWORD = "sample-password"


@frozen
class Site:
    """An application, as a client sees it at `address`. Its project is in `projects/NAME`, and its service is `app`."""

    address: str
    name: ClassVar[str]
    port: ClassVar[int]
    image: ClassVar[str]
    data: ClassVar[tuple[str, ...]]
    """The project's data directories, which do not exist before its first start."""
    setting_file: ClassVar[str]
    setting_path: ClassVar[str]
    """The page that shows a word from `setting_file`."""

    def install(self) -> None:
        """Do what a user does before the first use. Raise `OSError` while the application is not ready."""

    def write(self, word: str) -> None:
        raise NotImplementedError

    def read(self) -> list[str]:
        """Return the words that were written, sorted."""
        raise NotImplementedError

    def fetch(self, path: str, body: bytes | None = None, content_type: str = "application/json") -> bytes:
        login = base64.b64encode(f"admin:{PASSWORD}".encode()).decode()
        headers = {"Host": f"{self.name}.test", "Authorization": f"Basic {login}", "Content-Type": content_type}
        connection = HTTPConnection(self.address, self.port, timeout=60)
        try:
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            content = response.read()
        finally:
            connection.close()
        if response.status >= 300:
            raise OSError(f"{self.name}: {path}: status {response.status}: {content[:200]!r}")
        return content

    def call_json(self, path: str, **fields: object) -> Any:
        return json.loads(self.fetch(path, json.dumps(fields).encode() if fields else None))


class WordPress(Site):
    """Each word is an uploaded file, which has a row in MariaDB and a file in another service's directory."""

    name, port, image, data = "blog", 8081, "wordpress", ("db", "uploads")
    setting_file, setting_path = "robots.txt", "/robots.txt"

    def install(self) -> None:
        form = {"weblog_title": "Blog", "user_name": "admin", "admin_email": "admin@lab.test", "pw_weak": "1"}
        form |= {"admin_password": PASSWORD, "admin_password2": PASSWORD}
        self.fetch("/wp-admin/install.php?step=2", urlencode(form).encode(), "application/x-www-form-urlencoded")

    def write(self, word: str) -> None:
        self._call("wp.uploadFile", {"name": f"{word}.txt", "type": "text/plain", "bits": word.encode()})

    def read(self) -> list[str]:
        return sorted(self.fetch(urlsplit(item["link"]).path).decode() for item in self._call("wp.getMediaLibrary"))

    def _call(self, method: str, *arguments: Any) -> Any:
        request = xmlrpc.client.dumps((0, "admin", PASSWORD, *arguments), method)
        reply = self.fetch("/xmlrpc.php", request.encode(), "text/xml")
        if not reply:
            raise OSError("WordPress sent an empty reply, as it does without its database")
        return xmlrpc.client.loads(reply.decode())[0][0]


class Gitea(Site):
    """Each word is a repository, which has a row in SQLite and a commit on disk. nginx forwards the requests."""

    name, port, image, data = "git", 8082, "gitea", ("gitea",)
    setting_file, setting_path = "nginx/gitea.conf", "/setting"

    def write(self, word: str) -> None:
        self.call_json("/api/v1/user/repos", name=word, auto_init=True, readme="Default")

    def read(self) -> list[str]:
        names = [repository["name"] for repository in self.call_json("/api/v1/user/repos")]
        return sorted(self.fetch(f"/api/v1/repos/admin/{name}/raw/README.md").decode().strip("# \n") for name in names)


class Miniflux(Site):
    """Each word is a category in PostgreSQL."""

    name, port, image, data = "feeds", 8083, "miniflux", ("postgres",)
    setting_file, setting_path = "miniflux.conf", "/"

    def write(self, word: str) -> None:
        self.call_json("/v1/categories", title=word)

    def read(self) -> list[str]:
        return sorted({category["title"] for category in self.call_json("/v1/categories")} - {"All"})


SITES = (WordPress, Gitea, Miniflux)
