//! Runs a subcommand: its shared state, waiting and interruption.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};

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

/// Records SIGINT and SIGTERM.
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(crate) fn register() -> io::Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, flag.clone())?;
        }
        Ok(Self(flag))
    }

    /// Returns `true` if a signal has arrived since the last call.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }

    /// Runs `work` until it ends or a signal arrives.
    pub(crate) async fn or<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let signal = async {
            while !self.take() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            result = work => result,
            () = signal => Err(Error::Interrupted.into()),
        }
    }
}
