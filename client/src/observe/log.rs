//! All log events of the client. They are defined in one place, which makes it easy to verify that
//! none contains a secret or a command argument.

use std::fmt::{Debug, Display};

use crate::addr::NodeAddr;

macro_rules! lines {
    ($($(#[$doc:meta])* $level:ident $name:ident($($field:ident: $type:ty),*) $text:literal;)*) => {
        $(
            $(#[$doc])*
            pub(crate) fn $name($($field: $type),*) {
                #[cfg(feature = "tracing")]
                tracing::$level!($(%$field,)* $text);
                #[cfg(not(feature = "tracing"))]
                let _ = ($($field,)*);
            }
        )*
    };
}

lines! {
    /// A server rejected the new credentials. Its error message may name the user, but not the
    /// password.
    warn authentication_refused(node: &NodeAddr, error: &dyn Display)
        "reauthentication failed";
    warn credentials_failed(reason: &dyn Display) "failed to renew credentials, will retry";
    warn topology_refused(node: &NodeAddr, reason: &str) "rejected an invalid topology";
    debug topology_failed(node: &NodeAddr, reason: &str) "topology request failed";
    warn topology_unconfirmed() "ignored a topology change that no other node confirmed";
    debug topology_adopted(version: u64) "adopted a new topology";
    info primary_changed(from: &NodeAddr, to: &NodeAddr) "switched to the new primary";
    debug sentinel_events_failed(node: &NodeAddr, reason: &str)
        "failed to receive the events of a sentinel, will retry";
    debug connection_lost_because(node: &NodeAddr, reason: &str) "connection lost";
}

pub(crate) fn connection_lost(node: &NodeAddr, why: &dyn Debug) {
    #[cfg(feature = "tracing")]
    connection_lost_because(node, &format!("{why:?}"));
    #[cfg(not(feature = "tracing"))]
    let _ = (node, why, connection_lost_because);
}
