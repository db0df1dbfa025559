Checks:
  - bugprone-*
  - clang-analyzer-*
  - performance-*
  - -bugprone-easily-swappable-parameters
  # It asks for memcpy_s and the like, which glibc does not have.
  - -clang-analyzer-security.insecureAPI.DeprecatedOrUnsafeBufferHandling
WarningsAsErrors: "*"
# An included header may be old. A new one is checked by itself, so it must include what it uses.
HeaderFilterRegex: ""
CheckOptions:
  bugprone-reserved-identifier.AllowedIdentifiers: _GNU_SOURCE
