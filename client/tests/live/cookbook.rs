//! Runs the programs in `examples/` against real clusters.

use std::path::Path;

use crate::on_both_servers;
use crate::support::Cluster;

#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/cache_aside.rs"]
mod cache_aside;
#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/leaderboard.rs"]
mod leaderboard;
#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/pub_sub.rs"]
mod pub_sub;
#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/queue.rs"]
mod queue;
#[allow(dead_code, unreachable_pub, reason = "the example's main is not called here")]
#[path = "../../examples/rate_limiter.rs"]
mod rate_limiter;

on_both_servers! {
    examples_run_successfully,
}

async fn examples_run_successfully(binary: &Path) {
    let cluster = Cluster::start(binary, 3);
    let client = cluster.client().await;
    cache_aside::show(&client).await.unwrap();
    leaderboard::show(&client).await.unwrap();
    pub_sub::show(&client).await.unwrap();
    queue::show(&client).await.unwrap();
    rate_limiter::show(&client).await.unwrap();
}

/// Every example is run, above or in `web_service.rs`, and is listed in the README and the guide.
#[test]
fn every_example_is_tested_and_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (here, readme, guide) = (
        include_str!("cookbook.rs"),
        include_str!("../../README.md"),
        include_str!("../../src/guide.rs"),
    );
    for file in std::fs::read_dir(root.join("examples")).unwrap() {
        let file = file.unwrap().file_name().into_string().unwrap();
        let name = file.strip_suffix(".rs").unwrap();
        let is_run = name == "web_service" || here.contains(&format!("{name}::show("));
        assert!(is_run, "{name} is not run");
        assert!(readme.contains(&format!("(examples/{file})")), "{name} is not in README.md");
        assert!(guide.contains(&format!(" {name};")), "{name} is not in the guide");
    }
}
