//! Crash reports for fatal signals and panics.
#![expect(
    unsafe_code,
    reason = "installs handlers for synchronous signals, which cannot be deferred"
)]

use std::backtrace::Backtrace;
use std::ffi::CString;
use std::io::Write as _;
use std::os::fd::AsFd;
use std::panic::{PanicHookInfo, set_hook};
use std::sync::{Arc, OnceLock};

use nix::libc::{c_int, c_void, siginfo_t};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use rustix::fs::{Mode, OFlags};
use signal_hook::low_level::emulate_default_handler;
use tsubame_config::{Config, TSUBAME_VERSION};

use crate::logging;

/// The path of the log file, or `None` if the log goes to standard output.
static LOG_FILE: OnceLock<Option<CString>> = OnceLock::new();

/// The previous handler of SIGSEGV and SIGBUS. It belongs to the standard library and reports stack
/// overflows.
static PREVIOUS_HANDLER: OnceLock<SigAction> = OnceLock::new();

/// Installs handlers that log fatal signals, if `crash-log-enabled` is set.
pub fn install_fault_handlers(config: &Config) {
    if !config.crash_log_enabled.get() {
        return;
    }
    let file = (!config.logfile.is_empty()).then(|| CString::new(config.logfile.string()).ok());
    let _ = LOG_FILE.set(file.flatten());
    // After a stack overflow, the handler must run on the alternate stack.
    let flags = SaFlags::SA_ONSTACK | SaFlags::SA_SIGINFO;
    let action = SigAction::new(SigHandler::SigAction(on_fault), flags, SigSet::empty());
    for signal in [Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGFPE, Signal::SIGILL, Signal::SIGABRT]
    {
        // SAFETY: `on_fault` calls only async-signal-safe functions.
        let previous = unsafe { sigaction(signal, &action) };
        if signal == Signal::SIGSEGV
            && let Ok(previous) = previous
        {
            let _ = PREVIOUS_HANDLER.set(previous);
        }
    }
}

/// Must not allocate or lock, because the interrupted code may be doing either.
extern "C" fn on_fault(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let mut text = [0; 128];
    let mut rest = &mut text[..];
    // Tools search the log for this text.
    let _ = write!(rest, "\n=== Tsubame {TSUBAME_VERSION} crashed by signal: {signal} ===\n");
    let unused = rest.len();
    let text = &text[..text.len() - unused];
    let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC;
    let _ = match LOG_FILE.get() {
        Some(Some(path)) => rustix::fs::open(path, flags, Mode::empty())
            .and_then(|file| rustix::io::write(file.as_fd(), text)),
        _ => rustix::io::write(rustix::stdio::stdout(), text),
    };
    if (signal == Signal::SIGSEGV as c_int || signal == Signal::SIGBUS as c_int)
        && let Some(SigHandler::SigAction(previous)) =
            PREVIOUS_HANDLER.get().map(SigAction::handler)
    {
        previous(signal, info, context);
    }
    let _ = emulate_default_handler(signal);
}

/// Installs a hook that logs a panic on any thread and aborts the process.
///
/// Continuing without the thread would leave its clients without replies and expose its partial
/// writes.
pub fn install_panic_hook(config: &Arc<Config>) {
    let config = config.clone();
    set_hook(Box::new(move |info| {
        tracing::error!("{}", panic_message(info));
        if config.crash_log_enabled.get() {
            let trace = Backtrace::force_capture();
            logging::write_raw(&config, &bug_report(&trace.to_string()));
        }
        std::process::abort();
    }));
}

fn panic_message(info: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("<unnamed>");
    let location = info.location().map_or_else(String::new, |location| format!(" at {location}"));
    let payload = info.payload();
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let reason = text.unwrap_or("unknown cause");
    format!("Thread {thread} panicked{location}: {reason}")
}

/// Formats the bug report. Tools find it by its first line, which follows the format of Redis and
/// Valkey.
fn bug_report(trace: &str) -> String {
    format!(
        "\n\n=== TSUBAME BUG REPORT START: Cut & paste starting from here ===\n\
         version: {TSUBAME_VERSION}\n\
         \n------ STACK TRACE ------\n{trace}\n------ STACK TRACE DONE ------\n\
         === TSUBAME BUG REPORT END. Please send it to the project, with steps to reproduce. ===\n\n"
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn bug_report_contains_the_start_marker() {
        let report = super::bug_report("0: main");
        assert!(report.contains("=== TSUBAME BUG REPORT START"), "{report}");
        assert!(report.contains("0: main\n------ STACK TRACE DONE"), "{report}");
    }
}
