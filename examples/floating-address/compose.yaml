services:
  holder:
    image: hetznercloud/cli:latest
    entrypoint: [sh, /assign.sh]
    init: true
    restart: always
    x-at-most-one: true  # A server that is cut off stops its task before another server starts one.
    environment:
      FLOATING_IP: ${FLOATING_IP:?}
      SERVER: "{{.Node.Hostname}}"
    volumes: [./assign.sh:/assign.sh:ro]
    secrets: [token]

secrets:
  token: {external: true, name: address_token}
