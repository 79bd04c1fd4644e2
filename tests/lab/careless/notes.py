"""An application that keeps its data in SQLite. Like a web application, it opens its file and then accepts connections.

Each line of a connection is a statement, and the reply is the first value of its result. `--client` relays standard input.
"""

import argparse
import os
import signal
import socket
import sqlite3
import sys
from contextlib import suppress
from pathlib import Path
from threading import Lock, Thread

SOCKET = "/tmp/notes.sock"
PORT = 5432


def serve(path: Path, backlog: int) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    path.parent.mkdir(parents=True, exist_ok=True)
    database, lock = sqlite3.connect(path, timeout=30, isolation_level=None, check_same_thread=False), Lock()
    database.executescript("pragma synchronous = full; create table if not exists t (r text)")
    status = path.stat()
    database.create_function("identify_file", 0, lambda: f"{status.st_dev}:{status.st_ino}")

    def answer(connection: socket.socket) -> None:
        with suppress(OSError), connection, connection.makefile() as statements:
            for statement in statements:
                with lock:
                    rows = database.execute(statement).fetchall()  # commits
                connection.sendall(f"{rows[0][0]}\n".encode())

    def accept(listener: socket.socket) -> None:
        while True:
            Thread(target=answer, args=[listener.accept()[0]]).start()

    Path(SOCKET).unlink(missing_ok=True)
    Thread(target=accept, args=[socket.create_server(("", PORT), backlog=backlog)]).start()
    accept(socket.create_server(SOCKET, family=socket.AF_UNIX))


def relay() -> None:
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as replies:
        connection.connect(SOCKET)
        for statement in sys.stdin:
            connection.sendall(statement.encode())
            print(replies.readline().strip(), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--client", action="store_true")
    parser.add_argument("--database", type=Path, default=os.environ.get("NOTES_DATABASE"))
    parser.add_argument("--backlog", type=int, default=10)
    options = parser.parse_args()
    if options.client:
        relay()
    else:
        serve(options.database, options.backlog)
