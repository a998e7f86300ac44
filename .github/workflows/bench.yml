# Compares a pull request with its base, and each night the main branch with MooseFS. No time ever fails a job.
name: bench

on:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: bench-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  measure:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes:
        - /mnt/mooseng-bench:/var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          # The commit of a pull request is a merge, whose first parent is the base.
          fetch-depth: 2
          persist-credentials: false
      - name: Build
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          benches/install
          cargo build --locked --profile dist --package mooseng
          cp target/dist/mooseng target/head
      - name: Compare with the base
        if: github.event_name == 'pull_request'
        run: |
          git checkout --quiet HEAD^
          cargo build --locked --profile dist --package mooseng
          git checkout --quiet "$GITHUB_SHA"
          target/head bench run mount,metadata base=target/dist/mooseng head=mooseng --machine github
      - name: Compare with MooseFS
        if: github.event_name != 'pull_request'
        run: target/head bench run mount,cluster moosefs mooseng --machine github
      - name: Write the summary and the report
        run: |
          mkdir report
          target/head bench export --format markdown >>"$GITHUB_STEP_SUMMARY"
          target/head bench export --format html >report/report.html
          target/head bench export --format json >report/run.json
      - uses: actions/upload-artifact@v5
        with:
          name: report
          path: report

  # Only this job may write, and it runs no code of the repository.
  record:
    if: github.ref == 'refs/heads/main'
    needs: measure
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          name: report
          path: ${{ runner.temp }}/report
      - name: Append the run to the branch bench-results
        run: |
          if git fetch origin bench-results:bench-results; then
            git switch bench-results
          else
            git switch --orphan bench-results
          fi
          cat "$RUNNER_TEMP/report/run.json" >>"$(date +%Y-%m).json"
          git add ./*.json
          git -c user.name=github-actions -c user.email=github-actions@users.noreply.github.com \
            commit --message "results: add $GITHUB_SHA"
          git push origin bench-results
