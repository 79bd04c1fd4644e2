"""Image transfer: a loopback registry for the local Docker Engine, and the exchange of blobs between nodes."""
