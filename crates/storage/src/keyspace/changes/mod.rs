//! The write hook, and everything that learns of a change through it.

pub(super) mod blocked;
pub(super) mod capture;
pub(super) mod documents;
pub(super) mod events;
pub(super) mod hook;
pub(super) mod indexes;
pub(super) mod labels;
pub(super) mod tracking;
pub(super) mod watch;
