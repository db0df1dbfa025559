#!/usr/bin/env bash
# Generate src/stubs from ../../proto: protoc of grpcio-tools reads the sources, and the program in generator writes the
# code with tonic-prost-build, of the version in its Cargo.lock.
#
#   clients/rust/generate.sh           write the files
#   clients/rust/generate.sh --check   succeed if the files there are, byte for byte, what would be written
#
# PYTHON names another interpreter that has grpcio-tools, CARGO another cargo.
set -euo pipefail
export LC_ALL=C
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
python=${PYTHON:-python3}
if [ -x "$root/.venv/bin/python" ]; then python=$root/.venv/bin/python; fi

out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
"$python" -m grpc_tools.protoc --proto_path="$root/proto" --include_imports --include_source_info \
  --descriptor_set_out="$out/sources" redan/kv/v1/kv.proto redan/cluster/v1/cluster.proto redan/shard/v1/shard.proto
mkdir "$out/stubs"
cd "$here"
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/build/clients/rust} \
  "${CARGO:-cargo}" run --quiet --locked --manifest-path generator/Cargo.toml -- "$out/sources" "$out/stubs"
# prost expects a module for each part of a package's name. In src/stubs the packages are siblings.
sed -i 's/super::super::kv::v1::/super::kv::/' "$out/stubs/redan.cluster.v1.rs"

case ${1:-} in
  "") cp "$out/stubs"/* src/stubs/ ;;
  --check)
    for made in "$out/stubs"/*; do
      cmp -s "$made" "src/stubs/${made##*/}" || {
        echo "clients/rust/src/stubs/${made##*/} is not what clients/rust/generate.sh makes" >&2
        exit 1
      }
    done
    ;;
  *)
    echo "usage: generate.sh [--check]" >&2
    exit 2
    ;;
esac
