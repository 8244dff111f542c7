#!/usr/bin/env bash
# The redis-protocol crate 6.0.0: decode() fails on an error reply that is not UTF-8, although
# Valkey sends such replies. Its errors quote the arguments of a command, and keys are binary.
#
# A client sees a protocol error, and must close the connection, where the server has sent an
# ordinary NOGROUP reply. Workaround: decode_range() accepts the same bytes.
#
# Output: Valkey 9.1.0 replies "-NOGROUP No such key '\xff' or consumer group 'g'". decode() returns
# an error, and decode_range() returns the whole reply.
set -euo pipefail
folder=$(mktemp -d)
server=''
trap '[[ -z $server ]] || kill "$server" 2>/dev/null; rm -rf "$folder"' EXIT
micromamba create --yes --quiet --prefix "$folder/package" --channel conda-forge valkey-server=9.1.0 >&2
cd "$folder"
package/bin/valkey-server --port 0 --unixsocket socket --save '' >log &
server=$!
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "binary-error"
version = "0.1.0"
edition = "2021"

[dependencies]
redis-protocol = "=6.0.0"
TOML
cat >src/main.rs <<'RUST'
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use redis_protocol::resp2::decode::{decode, decode_range};

fn main() -> std::io::Result<()> {
    let (mut socket, mut reply) = (UnixStream::connect("socket")?, Vec::new());
    socket.write_all(b"*3\r\n$8\r\nXPENDING\r\n$1\r\n\xff\r\n$1\r\ng\r\n")?;
    BufReader::new(socket).read_until(b'\n', &mut reply)?;
    eprintln!("{}\n{:?}", reply.escape_ascii(), decode(&reply));
    let is_whole = matches!(decode_range(&reply), Ok(Some((_, len))) if len == reply.len());
    let is_nogroup = reply.starts_with(b"-NOGROUP");
    println!("NOGROUP: {is_nogroup}, decode: {}, decode_range: {is_whole}", decode(&reply).is_ok());
    Ok(())
}
RUST
for _ in {1..100}; do [[ -S socket ]] && break; sleep 0.1; done
output=$(cargo run --quiet)
echo "$output"
if [[ $output == "NOGROUP: true, decode: false, decode_range: true" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
