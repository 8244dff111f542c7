//! Moves values between entries and the SSD tier.

pub(super) mod cold_expiries;
pub(super) mod cold_values;
pub(super) mod demotion;
pub(super) mod immovable;
pub(super) mod node_demotion;
pub(super) mod queries;
pub(super) mod stubs;
pub(super) mod write_batch;
