//! Logs the handshakes that fail because of a certificate, with a rate limit.

use std::io;
use std::sync::{Mutex, PoisonError};

use rustls::{AlertDescription as Alert, Error};
use tsubame_base::sys::monotonic_ms;

const INTERVAL_MS: u64 = 10_000;
const WARNINGS_PER_INTERVAL: usize = 10;

/// The end of the current interval, and the warnings in it.
static RECENT: Mutex<(u64, Vec<String>)> = Mutex::new((0, Vec::new()));

/// Logs a warning if `error` says that one side has refused the certificate of the other.
/// `listener` is the local address of an incoming connection.
///
/// A warning appears once per interval, so that a peer that keeps trying does not hide the others.
pub fn log_refusal(error: &io::Error, peer: &str, listener: Option<&str>) {
    let Some(cause) = error.get_ref().and_then(|it| it.downcast_ref()).and_then(describe) else {
        return;
    };
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    let warning = match listener {
        Some(listener) => format!("TLS connection from {host} to {listener} failed: {cause}"),
        None => format!("TLS connection to {peer} failed: {cause}"),
    };
    if is_due(&warning) {
        tracing::warn!("{warning}");
    }
}

fn describe(error: &Error) -> Option<String> {
    Some(match error {
        Error::InvalidCertificate(_) | Error::NoCertificatesPresented => error.to_string(),
        // The verifier reports an unsupported algorithm in this way.
        Error::Other(cause) => cause.to_string(),
        Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA),
        ) => format!("the peer refused the certificate of this server: {alert:?}"),
        _ => return None,
    })
}

fn is_due(warning: &str) -> bool {
    let (end_ms, warnings) = &mut *RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    let now_ms = monotonic_ms();
    if now_ms >= *end_ms {
        (*end_ms, *warnings) = (now_ms + INTERVAL_MS, Vec::new());
    }
    let is_due = warnings.len() < WARNINGS_PER_INTERVAL && warnings.iter().all(|it| it != warning);
    warnings.extend(is_due.then(|| warning.to_owned()));
    is_due
}
