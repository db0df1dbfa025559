"""The defaults for gRPC's core do not override existing environment variables."""

from kvservice.grpc.core_variables import RESOLVER_VARIABLE, VERBOSITY_VARIABLE, keep_quiet, prefer_system_names


def test_defaults_for_grpc_library_do_not_override_existing_environment_variables() -> None:
    environ: dict[str, str] = {}
    prefer_system_names(environ)
    keep_quiet(environ)
    assert environ == {RESOLVER_VARIABLE: "native", VERBOSITY_VARIABLE: "NONE"}
    chosen = {RESOLVER_VARIABLE: "ares", VERBOSITY_VARIABLE: "DEBUG"}
    prefer_system_names(chosen)
    keep_quiet(chosen)
    assert chosen == {RESOLVER_VARIABLE: "ares", VERBOSITY_VARIABLE: "DEBUG"}
