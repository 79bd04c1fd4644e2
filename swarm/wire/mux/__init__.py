"""The multiplexer, which runs many calls and streams over one connection. Sans-IO.

`frames` defines what is sent over the connection, `mux` enforces the order of frames, `state` has the states and
limits, and `events` defines what the multiplexer reports to the connection.
"""
