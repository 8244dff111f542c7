//! The `tsubame` binary.

use std::process::ExitCode;

use tsubame::{app, cli, commands, process};

#[global_allocator]
static ALLOCATOR: tsubame_base::sys::Allocator = tsubame_base::sys::Allocator;

/// Called by the loader before the first allocation.
#[cfg(target_os = "linux")]
#[used]
#[expect(
    unsafe_code,
    reason = "functions in this section run before main; this one neither allocates nor panics"
)]
#[unsafe(link_section = ".init_array.00101")]
static BEFORE_MAIN: extern "C" fn() = tsubame_base::sys::huge_pages::suspend;

/// Replaces the function of the C library for the crate `geo`. The packages must run on glibc 2.34,
/// but the linker would choose the version of glibc 2.35.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "it has the signature and the meaning of the C function")]
#[unsafe(no_mangle)]
extern "C" fn hypot(x: f64, y: f64) -> f64 {
    libm::hypot(x, y)
}

fn main() -> ExitCode {
    process::title::prepare();
    tsubame_base::sys::close_new_files_to_others();
    commands::value_types::register(&[]);
    let args = cli::arguments();
    let program = std::env::args().next().unwrap_or_default();
    if let Some(code) = cli::run_tool(&program, &args) {
        return code;
    }
    let start_dir = std::env::current_dir().unwrap_or_default();
    let startup = match cli::start(&args, &commands::is_declared) {
        Ok(startup) => startup,
        Err(code) => return code,
    };
    commands::install(&startup.declarations.renames);
    let result = app::run(startup.config, &startup.declarations.users);
    match result {
        Ok(restart) => {
            // Test suites wait for this line.
            tracing::warn!("Tsubame is now ready to exit, bye bye...");
            let Some(delay) = restart else { return ExitCode::SUCCESS };
            std::thread::sleep(delay);
            let error = process::reexec(&program, &args, &start_dir);
            tracing::warn!("Failed to restart the server: {error}");
            ExitCode::FAILURE
        }
        Err(error) => {
            let text = error.to_string();
            text.trim().lines().for_each(|line| tracing::warn!("{line}"));
            ExitCode::FAILURE
        }
    }
}
