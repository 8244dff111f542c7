//! Runs a subcommand: its shared state, waiting and interruption.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use tsubame_base::sys::is_signal_ignored;

use super::{CommonArgs, Connector, Error, Report, Result};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What all steps of a subcommand share.
pub(crate) struct Session {
    pub(crate) connector: Connector,
    pub(crate) report: Report,
    /// The time limit for each step.
    pub(crate) timeout: Duration,
}

impl Session {
    pub(crate) fn new(common: &CommonArgs) -> Result<Self> {
        Ok(Self {
            connector: common.connection.connector()?,
            report: Report::new(common.json, common.dry_run),
            timeout: Duration::from_secs(common.timeout.into()),
        })
    }
}

/// Calls `is_done` until it returns `true` or an error.
pub(crate) async fn wait_for(
    goal: &str,
    timeout: Duration,
    mut is_done: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let started = Instant::now();
    while !is_done().await? {
        if started.elapsed() > timeout {
            return Err(Error::Timeout(goal.to_owned()));
        }
        // Long waits poll less often.
        tokio::time::sleep((started.elapsed() / 20).clamp(POLL_INTERVAL, POLL_INTERVAL * 25)).await;
    }
    Ok(())
}

/// Runs a future on the calling thread.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future))
}

/// Records the signals that end a tool.
#[derive(Default)]
pub(crate) struct Interrupt {
    /// SIGINT or SIGTERM has arrived, and has not been handled.
    is_pending: Arc<AtomicBool>,
    /// SIGHUP or SIGQUIT has arrived. All further work is interrupted.
    is_aborted: Arc<AtomicBool>,
}

impl Interrupt {
    pub(crate) fn register() -> io::Result<Self> {
        let this = Self::default();
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, this.is_pending.clone())?;
        }
        for signal in [SIGHUP, SIGQUIT].into_iter().filter(|it| !is_signal_ignored(*it)) {
            signal_hook::flag::register(signal, this.is_aborted.clone())?;
        }
        Ok(this)
    }

    /// Runs `work` until it ends or a signal arrives.
    pub(crate) async fn or<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            result = work => result,
            () = self.wait() => Err(Error::Interrupted.into()),
        }
    }

    /// Like [`Self::or`], but the first SIGINT or SIGTERM only sets the argument of `work`.
    pub(crate) async fn or_second<T>(
        &self,
        work: impl AsyncFnOnce(&Cell<bool>) -> Result<T>,
    ) -> Result<T> {
        let should_finish = Cell::new(false);
        let signals = async {
            self.wait().await;
            should_finish.set(true);
            self.wait().await;
        };
        tokio::select! {
            result = work(&should_finish) => result,
            () = signals => Err(Error::Interrupted),
        }
    }

    async fn wait(&self) {
        while !self.is_aborted.load(Ordering::Relaxed)
            && !self.is_pending.swap(false, Ordering::Relaxed)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
