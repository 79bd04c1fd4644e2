"""A stand-in for the transfer process. It answers each request with its process ID, and goes idle after `ShareImage("nap")`."""

import os
import socket
import threading

import trio

from swarm.transfer.channel import CHANNEL_FD, IdleFrame, RequestFrame, ResultFrame, encode_result, open_process_channel
from swarm.transfer.messages import GetImageInventory, ImageInventory, ImageSummary, ShareImage


def greet(listener: socket.socket) -> None:
    while True:
        listener.setblocking(True)
        listener.accept()[0].sendall(b"awake")


async def main() -> None:
    link = socket.socket(fileno=CHANNEL_FD)
    _, descriptors, _, _ = socket.recv_fds(link, 1, 8)
    for descriptor in descriptors:
        threading.Thread(target=greet, args=(socket.socket(fileno=descriptor),), daemon=True).start()
    channel = open_process_channel(trio.SocketStream(trio.socket.from_stdlib_socket(link)))
    image = ImageSummary("sha256:" + "a" * 64, "app:latest", id=str(os.getpid()), size_bytes=1)
    async for frame in channel.receive_frames():
        if isinstance(frame, RequestFrame):
            result = ImageInventory((image,), 0, "/nowhere", False) if frame.request == GetImageInventory() else image
            await channel.send(ResultFrame(frame.id, encode_result(result)))
            if frame.request == ShareImage("nap"):
                await channel.send(IdleFrame())


if __name__ == "__main__":
    if os.fork():
        os._exit(0)
    trio.run(main)
