# Runs `.ci/run`. That needs Debian and root, so it gets a privileged container.
name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The tests of upgrades run earlier releases.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      - name: Prepare the kernel
        run: |
          sudo modprobe --all br_netfilter vxlan wireguard xfs btrfs
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the gate
        # Engines and lab machines mount overlays, which cannot lie on the container's own overlay.
        run: |
          docker run --rm --init --privileged --cgroupns=host --workdir /swarm \
            --volume "$PWD:/swarm" --volume /dev:/dev --volume /tmp \
            --volume "$RUNNER_TEMP/lab:/var/cache/swarm-lab" \
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            debian:12 sh -c 'apt-get update && apt-get install --yes ca-certificates git openssl && .ci/run'
      - name: Collect the logs
        if: failure()
        run: sudo tar --create --gzip --ignore-failed-read --file "$RUNNER_TEMP/logs.tgz" .ci/logs "$RUNNER_TEMP/lab/logs"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: ${{ runner.temp }}/logs.tgz
