name: Toolchains
description: Installs the languages that CONTRIBUTING.md lists.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v5
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: "26"
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: "25"
    - shell: bash
      run: |
        rustup toolchain install 1.100 --component clippy,rustfmt && rustup default 1.100
        mvn --batch-mode dependency:unpack -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory="$RUNNER_TEMP"
        echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
        sudo add-apt-repository --yes ppa:ubuntu-toolchain-r/test
        sudo apt-get install --yes gcc-16
        for name in cc gcc; do sudo ln -s /usr/bin/gcc-16 "/usr/local/bin/$name"; done
    # The tests run as root in a checkout of another user, and build bare Debian systems.
    - shell: bash
      run: |
        sudo git config --system --add safe.directory '*'
        sudo apt-get update
        sudo apt-get install --yes debian-archive-keyring
