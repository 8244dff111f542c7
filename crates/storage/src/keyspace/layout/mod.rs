//! How the keys of a shard are divided into databases and tables, and their counts.

pub(super) mod counts;
pub(super) mod databases;
pub(super) mod db;
pub(super) mod shard_data;
pub(super) mod totals;
