//! Tsubame: a multi-threaded, Redis-compatible, clustered in-memory key-value server.

pub mod admin;
pub mod cli;
pub mod commands;
pub mod crash;
pub mod dispatch;
pub mod logging;
pub mod migration;
pub mod net;
pub mod persistence;
pub mod process;
pub mod pubsub;
pub mod replication;
pub mod server;
pub mod session;
pub mod tools;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    /// The layers from top to bottom. A layer must not import a higher one. The compiler
    /// enforces this for the layers in `crates/`.
    const LAYERS: [&str; 3] = ["net", "dispatch", "commands"];

    fn check(dir: &Path, above: &[&str]) {
        for entry in fs::read_dir(dir).expect("the source directory is readable").flatten() {
            let path = entry.path();
            if path.is_dir() {
                check(&path, above);
                continue;
            }
            let source = fs::read_to_string(&path).expect("text");
            for layer in above {
                let imports_layer = source.contains(&format!("crate::{layer}::"));
                assert!(!imports_layer, "{} imports the higher layer {layer}", path.display());
            }
        }
    }

    #[test]
    fn layers_do_not_import_higher_layers() {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for (at, layer) in LAYERS.iter().enumerate() {
            check(&sources.join(layer), &LAYERS[..at]);
        }
    }
}
