"""The transfer process, which moves images and volume data between nodes, and the daemon's client for it.

A transfer keeps a CPU core busy with TLS and hashing. Inside the daemon it would compete with Raft and heartbeats for the event
loop and the GIL, so it runs in a separate program. That program has no actors, and exits when it is idle.

    messages.py   the requests and their results; start here
    service.py    the interface that the daemon uses, and that the simulator also implements
    client.py     the daemon's side: starts the process and sends it requests
    channel.py    the framing between the daemon and the process
    process.py    the entry point of the process
    dispatch.py   maps each request to its handler
    peers.py      mutual TLS connections to other nodes
    engine.py     calls to the local Docker Engine
    images/       image transfer
    volumes/      volume migration, replication and failover

The channel is private to one daemon and its child, so it may change freely. The HTTP protocols between nodes and the files in
`state_files.py` are shared with other releases and must stay compatible.
"""
