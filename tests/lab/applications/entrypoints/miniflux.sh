# Serves Miniflux, which reads its settings from the environment and from an optional file.
exec miniflux -config-file /etc/miniflux.conf
