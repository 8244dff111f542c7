//! The dispositions of signals.
#![expect(unsafe_code, reason = "no safe interface reads a disposition or ignores a signal")]

use std::mem::MaybeUninit;

use nix::libc;

/// Makes the process ignore `signal`. Unlike an empty handler, this interrupts no system call.
pub fn ignore_signal(signal: i32) {
    // SAFETY: No handler is installed. The call fails without effect for an invalid signal.
    unsafe { libc::signal(signal, libc::SIG_IGN) };
}

/// Returns `true` if the process ignores `signal`, as it does with SIGHUP under `nohup`.
pub fn is_signal_ignored(signal: i32) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: Without a new action, the call only writes the current one to a valid pointer.
    let status = unsafe { libc::sigaction(signal, std::ptr::null(), action.as_mut_ptr()) };
    // SAFETY: Zero is a valid value for every field, and the call stores only valid values.
    status == 0 && unsafe { action.assume_init() }.sa_sigaction == libc::SIG_IGN
}
