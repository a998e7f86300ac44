# Runs .ci/run, which includes the simulated costs of operations.
name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The gate needs Debian, /dev/fuse and namespaces. The volume keeps its files off the container's overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes:
        - /mnt/mooseng-ci:/var/cache/mooseng-ci
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Prepare the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - run: .ci/run
      - uses: actions/upload-artifact@v5
        if: failure()
        with:
          name: logs
          path: /var/cache/mooseng-ci/logs
