//! `tsubame man` and `tsubame completions`.
//!
//! Both are generated from the declarations of the directives ([`tsubame_config::describe`]) and
//! tools ([`crate::tools::TOOLS`]), so they need no separate maintenance.

mod completions;
mod page;

use std::io::Write;
use std::process::ExitCode;

const USAGE: &str = "Usage: tsubame completions bash|zsh|fish\n";

/// `tsubame man`: prints the man page in roff format.
pub(super) fn print_man_page(_: &[Vec<u8>]) -> ExitCode {
    print(&page::render())
}

/// `tsubame completions SHELL`: prints a completion script.
pub(super) fn print_completions(args: &[Vec<u8>]) -> ExitCode {
    let script = match args {
        [shell] if shell == b"bash" => completions::bash(),
        [shell] if shell == b"zsh" => completions::zsh(),
        [shell] if shell == b"fish" => completions::fish(),
        _ => {
            // If standard error is closed, only the exit code reports the failure.
            let _ = std::io::stderr().write_all(USAGE.as_bytes());
            return ExitCode::FAILURE;
        }
    };
    print(&script)
}

fn print(text: &str) -> ExitCode {
    // Ignore write errors: the reader may have closed the pipe.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}
