#!/usr/bin/env bash
# The redis-protocol crate 6.0.0 has the features resp2 and resp3, but does not compile with only
# resp2. Its RESP2 types import the module resp3 unconditionally.
#
# Workaround: enable both features.
#
# Output: error E0433 in src/resp2/types.rs with resp2, and no error with resp2 and resp3.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
touch src/lib.rs
cat >Cargo.toml <<'TOML'
[package]
name = "resp2-only"
version = "0.1.0"
edition = "2021"

[dependencies]
redis-protocol = { version = "=6.0.0", default-features = false, features = ["std", "resp2"] }
TOML
cargo check --quiet --features redis-protocol/resp3
output=$(cargo check --quiet --message-format short 2>&1 || true)
echo "$output"
if [[ $output == *'src/resp2/types.rs:'*'error[E0433]'*resp3* ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
