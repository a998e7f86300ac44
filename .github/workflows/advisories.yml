# Each night, checks the dependencies against the published security advisories.
name: advisories

on:
  schedule:
    - cron: "41 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/lint-tools /opt/tools
      - run: /opt/tools/bin/cargo-deny --workspace --locked check --config .ci/deny.toml advisories
