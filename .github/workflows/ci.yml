name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  readme:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - name: Build, and run the tour
        run: cargo build --bin tiebeamd --bin tiebeam && target/debug/tiebeamd dev --exec etc/tour.sh
      - name: Run the default tier
        run: tests/run

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install
      - run: cargo install --locked cargo-deny
      - run: cargo deny check
