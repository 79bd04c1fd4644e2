"""An HTTP/1.1 server on Trio streams, with a limit for everything that a client may send.

`values` has the request and the response, `routes` finds the handler, `server` accepts connections, and `exchange`
serves one connection. h11 parses HTTP. The package opens no sockets; callers pass listeners.
"""
