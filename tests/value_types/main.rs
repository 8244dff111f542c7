//! The conformance test of the value interface. It runs every registered type through the code that
//! handles values in general, on a real server.
//!
//! The server is this test binary, so that it can register extension types that are not shipped.

mod conformance;
mod sample;
#[path = "../it/support/mod.rs"]
#[expect(dead_code, reason = "this binary uses only some of the helpers")]
mod support;
mod test_types;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once};

use tsubame::commands::{self, value_types};
use tsubame::dispatch::STACK_BYTES;
use tsubame::{app, cli};

#[global_allocator]
static ALLOCATOR: tsubame_base::sys::Allocator = tsubame_base::sys::Allocator;

/// The environment variable with the arguments of the server process, one per line.
const ARGS_VARIABLE: &str = "TSUBAME_TEST_ARGS";

fn register_types() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| value_types::register(test_types::TYPES));
}

/// Returns a script that can be used like the `tsubame` binary. It runs [`server_process`].
fn server_binary() -> &'static Path {
    static SCRIPT: LazyLock<PathBuf> = LazyLock::new(|| {
        let binary = std::env::current_exe().expect("the test binary has a path");
        let script = binary.with_extension("sh");
        let text = format!(
            "#!/bin/sh\nexport {ARGS_VARIABLE}=\"$(printf '%s\\n' \"$@\")\"\n\
             exec \"${{0%.sh}}\" --exact server_process --ignored --nocapture\n"
        );
        std::fs::write(&script, text).expect("the target directory is writable");
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&script, executable).expect("the script exists");
        script
    });
    &SCRIPT
}

#[test]
#[ignore = "not a test: the entry point of the servers that the tests start"]
fn server_process() {
    let Ok(args) = std::env::var(ARGS_VARIABLE) else { return };
    let args: Vec<Vec<u8>> = args.split('\n').map(Vec::from).collect();
    register_types();
    if cli::run_tool("tsubame", &args).is_some() {
        return;
    }
    let run = move || {
        let startup = cli::start(&args, &commands::is_declared).expect("the options are valid");
        app::run(startup.config, &startup.declarations.users).expect("the server runs");
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    thread.expect("the thread starts").join().expect("the server does not panic");
}
