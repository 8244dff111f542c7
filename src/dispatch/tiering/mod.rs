//! Tiered storage in dispatch.

pub(super) mod blocked_values;
pub(super) mod cold_values;
pub(super) mod demotion;
