# The stack that the handover scenario first deploys while the upgrade is held.
services:
  editor:
    image: python:lab
    command: [sleep, infinity]
    init: true
    environment: {VERSION: "${VERSION}"}
    volumes: [pages:/pages]

volumes:
  pages:
    x-backup: {to: offsite}
