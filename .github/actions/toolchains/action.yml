name: Toolchains
description: Installs the languages that CONTRIBUTING.md lists. The runner already has Rust and Maven.

inputs:
  python:
    description: The version of Python.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version: ${{ inputs.python }}
    - uses: actions/setup-go@v5
      with:
        go-version: "1.26"
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: "20"
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "17"
    # The tests run as root in a checkout of another user, and build bare Debian systems.
    - shell: bash
      run: |
        sudo git config --system --add safe.directory '*'
        sudo apt-get update
        sudo apt-get install --yes debian-archive-keyring
