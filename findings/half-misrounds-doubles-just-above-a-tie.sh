#!/usr/bin/env bash
# The half crate 2.7.1: converting a double to f16 or bf16 does not always give the nearest value.
# A double just above the midpoint of two 16-bit values is treated as the midpoint, and rounded to
# the even neighbor. The same number as an f32, where it is still above the midpoint, converts
# correctly.
#
# This affects code that quantizes parsed decimal numbers, such as vector components in JSON.
# Workaround: if any of the low 32 bits of the double is set, set bit 32 before the conversion.
#
# Output: 1.0004884 gives 1 from f64 and 1.0009766 from f32. As bf16, 1.0039064 gives 1 from f64 and
# 1.0078125 from f32.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "rounding"
version = "0.1.0"
edition = "2021"

[dependencies]
half = { version = "=2.7.1", default-features = false }
TOML
cat >src/main.rs <<'RUST'
use half::{bf16, f16};

fn main() {
    // The midpoints are 1.00048828125 and 1.00390625.
    print!("{} {} ", f16::from_f64(1.0004884), f16::from_f32(1.0004884));
    println!("{} {}", bf16::from_f64(1.0039064), bf16::from_f32(1.0039064));
}
RUST
output=$(cargo run --quiet)
echo "$output"
if [[ $output == "1 1.0009766 1 1.0078125" ]]; then
  echo "as described"
else
  echo "this has changed"
  exit 1
fi
