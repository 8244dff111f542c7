//! Switches the included sources to loom's atomics, for this crate only.

fn main() {
    println!("cargo::rustc-cfg=loom");
}
