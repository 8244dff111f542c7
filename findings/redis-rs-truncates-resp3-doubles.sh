#!/usr/bin/env bash
# The redis crate (redis-rs) 1.8.1: reading a score as an integer silently changes it with RESP3,
# where the same call fails with RESP2.
#
# A RESP3 double loses its fraction and saturates at the bounds of the type. Adding protocol=resp3 to
# the URL therefore turns errors into wrong numbers. Workaround: read scores as f64.
#
# Output: Valkey 9.1.0 holds the scores 2.9 and -5. Read as u64, both fail with RESP2. With RESP3, they
# become 2 and 0.
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill -KILL "${servers[@]}" 2>/dev/null || true; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/valkey" --channel conda-forge valkey-server=9.1.0 >&2
cd "$folder"
valkey/bin/valkey-server --port 0 --unixsocket socket --save '' >log &
servers+=($!)
disown
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "truncated-score"
version = "0.1.0"
edition = "2021"

[dependencies]
redis = { version = "=1.8.1", default-features = false }
TOML
cat >src/main.rs <<'RUST'
use redis::Commands;

fn main() -> redis::RedisResult<()> {
    let socket = std::env::current_dir()?.join("socket");
    for protocol in ["resp2", "resp3"] {
        let url = format!("redis+unix://{}?protocol={protocol}", socket.display());
        let mut connection = redis::Client::open(url)?.get_connection()?;
        let () = connection.zadd_multiple("board", &[(2.9, "a"), (-5.0, "b")])?;
        let scores: [Option<u64>; 2] = ["a", "b"].map(|member| connection.zscore("board", member).ok());
        print!("{protocol}: {scores:?}; ");
    }
    Ok(())
}
RUST
for _ in {1..100}; do [[ -S socket ]] && break; sleep 0.1; done
output=$(cargo run --quiet)
echo "$output"
if [[ $output == 'resp2: [None, None]; resp3: [Some(2), Some(0)]; ' ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
