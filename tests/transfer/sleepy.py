"""In place of the process that moves images: answers each order at once, and may sleep after `nap`."""

import json
import os
import socket
import threading

from swarm.transfer.client import DESCRIPTOR


def greet(listener: socket.socket) -> None:
    while True:
        listener.setblocking(True)
        listener.accept()[0].sendall(b"awake")


def main() -> None:
    link = socket.socket(fileno=DESCRIPTOR)
    _, descriptors, _, _ = socket.recv_fds(link, 1, 8)
    for descriptor in descriptors:
        threading.Thread(target=greet, args=(socket.socket(fileno=descriptor),), daemon=True).start()
    images = [{"name": "app:latest", "digest": "sha256:" + "a" * 64}]
    for line in link.makefile("rb"):
        order = json.loads(line)
        if order["do"] != "credentials":
            result = {"pid": os.getpid(), "images": images, "folder": "/nowhere", "is_full": False}
            link.sendall(json.dumps({"id": order["id"], "result": result}).encode() + b"\n")
        if order["do"] == "nap":
            link.sendall(b'{"idle": true}\n')


if __name__ == "__main__":
    if os.fork():
        os._exit(0)
    main()
