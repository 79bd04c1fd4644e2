"""The process that moves images: a registry for this machine's engine, and layers from and to other nodes."""
