//! Checks the examples in the README.

use crate::docs::guides::check_examples;

const README: &str = include_str!("../../../README.md");

#[test]
#[ignore = "needs redis-cli and redis-benchmark"]
fn shell_examples_work() {
    let lines = README.lines().map(|line| match line.split("  #").next().map(str::trim_end) {
        Some("cargo run --release -- local-cluster") => {
            "tsubame local-cluster --port 7000 &  # soon: The cluster is up"
        }
        Some("scripts/test") => "",
        _ => line,
    });
    check_examples("README.md", &lines.collect::<Vec<_>>().join("\n"));
}

/// The tests of the client run the example in its own README.
#[test]
fn rust_example_is_part_of_the_tested_one() {
    let example = README.split("```").find_map(|block| block.strip_prefix("rust\n"));
    let tested = include_str!("../../../client/README.md").replace("\n    ", "\n");
    assert!(tested.contains(example.expect("the README has a Rust example")));
}
