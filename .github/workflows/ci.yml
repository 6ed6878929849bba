name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: make demo
      - run: make test COVERAGE=1
      - run: make coverage

  integration:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: python:3.11-bookworm # Debian 12 ships Redis 7.0, the oldest supported version
      options: --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y --no-install-recommends redis-server lua-check chromium nginx-light prometheus npm
      - run: npm install -g "$(sed -n 's/^STYLUA = //p' Makefile)"
      - run: make check
      - run: make docs
      - run: make test-integration
      - run: make wheel
