"""The transport between nodes: binary websocket messages over mutual TLS."""
