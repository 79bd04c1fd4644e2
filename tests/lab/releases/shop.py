"""A WSGI application for gunicorn. Its environment says which version it is, and how that version is broken."""

import os
import socket
import threading
import time
from urllib.parse import parse_qsl

BEHAVIOR = os.environ["BEHAVIOR"]
BOOT_ERROR = 3
"""The exit code of a worker that makes gunicorn itself exit."""

# gunicorn has opened its port by the time that a worker imports this module.
if BEHAVIOR == "crash":
    raise ImportError("this version is broken")
if BEHAVIOR == "slow":
    time.sleep(float(os.environ["SLOW_START_S"]))
if BEHAVIOR == "deadlock":
    threading.Event().wait()
if BEHAVIOR == "brief":
    threading.Timer(float(os.environ["BRIEF_LIFE_S"]), os._exit, [BOOT_ERROR]).start()


def application(environ, start_response):
    query = dict(parse_qsl(environ["QUERY_STRING"]))
    if environ["REQUEST_METHOD"] == "POST":
        environ["wsgi.input"].read()
        with socket.socket(type=socket.SOCK_DGRAM) as orders:
            orders.sendto(query["id"].encode(), (os.environ["ORDERS_HOST"], int(query["orders"])))
    time.sleep(float(query.get("seconds", 0)))
    body = f"version {os.environ['VERSION']}".encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
