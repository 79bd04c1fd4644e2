"""An HTTP/1.1 server on Trio streams, with limits on everything that a client can send.

`values` defines requests and responses, `routes` finds the handler, `server` accepts connections, and `exchange` serves
one connection. h11 parses HTTP. The package opens no sockets; callers pass in listeners.
"""
