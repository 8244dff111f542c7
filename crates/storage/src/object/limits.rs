//! Builds the encoding limits of the value types from the configuration.

use tsubame_config::Config;
use tsubame_types::hash::HashLimits;
use tsubame_types::list::NodeLimit;
use tsubame_types::set::SetLimits;
use tsubame_types::stream::StreamNodeLimits;
use tsubame_types::{Limits, zset};

/// A set of limits whose values are settings.
pub trait FromConfig {
    /// Reads the current values.
    fn from_config(config: &Config) -> Self;
}

impl FromConfig for Limits {
    fn from_config(config: &Config) -> Self {
        Self {
            list: NodeLimit::from_config(config),
            set: SetLimits::from_config(config),
            zset: zset::Limits::from_config(config),
            hash: HashLimits::from_config(config),
            bitmap_bytes: config.proto_max_bulk_len.get() as usize,
        }
    }
}

impl FromConfig for NodeLimit {
    fn from_config(config: &Config) -> Self {
        Self::new(config.list_max_listpack_size.get())
            .with_compress_depth(config.list_compress_depth.get())
    }
}

impl FromConfig for SetLimits {
    fn from_config(config: &Config) -> Self {
        Self {
            intset_entries: config.set_max_intset_entries.get(),
            listpack_entries: config.set_max_listpack_entries.get(),
            listpack_value: config.set_max_listpack_value.get(),
        }
    }
}

impl FromConfig for zset::Limits {
    fn from_config(config: &Config) -> Self {
        Self {
            entries: config.zset_max_listpack_entries.get(),
            value_bytes: config.zset_max_listpack_value.get(),
        }
    }
}

impl FromConfig for HashLimits {
    fn from_config(config: &Config) -> Self {
        Self {
            listpack_entries: config.hash_max_listpack_entries.get(),
            listpack_value: config.hash_max_listpack_value.get(),
        }
    }
}

impl FromConfig for StreamNodeLimits {
    #[inline]
    fn from_config(config: &Config) -> Self {
        let size = |value: i64| usize::try_from(value).unwrap_or(0);
        Self {
            bytes: size(config.stream_node_max_bytes.get()),
            entries: size(config.stream_node_max_entries.get()),
        }
    }
}
