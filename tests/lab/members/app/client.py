"""The application in the members' tests. It uses the driver's default settings, and reconnects only after an error.

`serve` stores the path of each request. `write` commits on long-lived connections, and logs every attempt.
"""

import base64
import itertools
import json
import os
import queue
import secrets
import signal
import sys
import threading
import time
import urllib.request
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2

CONNECTIONS = 3


class EtcdClient:
    def store(self, item):
        body = json.dumps({"key": base64.b64encode(item.encode()).decode()}).encode()
        try:
            urllib.request.urlopen("http://kv:2379/v3/kv/put", body).read()
        except (OSError, HTTPException) as error:
            return repr(error)
        return ""


class PostgresClient:
    connection = None

    def store(self, item):
        """Commit the item, and return the error, if any."""
        try:
            if not self.connection:
                password = Path("/run/secrets/db-password").read_text()
                self.connection = psycopg2.connect(host="db", user="shop", password=password)
                self.connection.autocommit = True
                self.connection.cursor().execute("create table if not exists items (item text)")
            self.connection.cursor().execute("insert into items values (%s)", [item])
        except psycopg2.Error as error:
            self.connection = None
            return repr(error)
        return ""


Client = EtcdClient if os.environ.get("DATABASE") == "etcd" else PostgresClient


def serve():
    pool = queue.Queue()
    for _ in range(CONNECTIONS):
        pool.put(Client())

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            client = pool.get()
            error = self.path.startswith("/item") and client.store(self.path[1:])
            pool.put(client)
            self.send_response_only(500 if error else 200)
            self.send_header("Content-Length", "0")
            self.end_headers()

    ThreadingHTTPServer(("", 8000), Handler).serve_forever()


def write(name):
    client = Client()
    with open(f"/commits/{name}.log", "w", buffering=1) as log:
        for number in itertools.count():
            item, sent_at = f"{name}-{number}", time.time()
            error = client.store(item)
            print(json.dumps([item, sent_at, time.time(), error]), file=log)
            time.sleep(0.25)


if sys.argv[1] == "serve":
    serve()
names = [f"{os.environ['SERVER']}-{secrets.token_hex(4)}" for _ in range(CONNECTIONS)]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
for name in names:
    threading.Thread(target=write, args=[name], daemon=True).start()
signal.sigwait([signal.SIGTERM])
for name in names:
    Path(f"/commits/{name}.ended").write_text(str(time.time()))
