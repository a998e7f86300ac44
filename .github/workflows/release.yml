# Builds the files of a release for a tag, and drafts it. A maintainer publishes the draft.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The same bytes need the compiler that `.ci/long` has used.
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The programs name the last commit that has changed them.
          fetch-depth: 0
          persist-credentials: false
      - name: Check that all long tests have passed
        run: .ci/long --check
      - name: Prepare the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          daemons/tests/programs/install ../../package/release
          .ci/lint-tools /opt/tools
      - name: Build
        shell: bash
        run: PATH=/opt/tools/bin:$PATH daemons/package/release files | tee release.log
      - name: Check that these are the tested programs
        run: |
          version=${GITHUB_REF_NAME#v}
          test -e "files/mooseng-$version.cdx.json"
          awk -v title="## $version" '/^## / { found = ($0 == title); next } found' CHANGELOG.md >notes.md
          test -s notes.md
          grep "^release  *ok .* $(sed -n 's/^programs: //p' release.log) " .ci/long.record
      - uses: actions/upload-artifact@v5
        with:
          name: release
          path: |
            files
            notes.md

  # Only this job may write, and it runs no code of the repository.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
