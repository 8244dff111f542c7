//! Runs the examples in the README and the guides.

pub(crate) mod guides;
mod readme;
