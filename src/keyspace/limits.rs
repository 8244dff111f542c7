//! Builds the encoding limits of the value types from the configuration.

use crate::config::Config;
use crate::types::Limits;
use crate::types::hash::HashLimits;
use crate::types::list::NodeLimit;
use crate::types::set::SetLimits;
use crate::types::zset;

impl Limits {
    pub fn from_config(config: &Config) -> Self {
        Self {
            list: NodeLimit::from_config(config),
            set: SetLimits::from_config(config),
            zset: zset::Limits::from_config(config),
            hash: HashLimits::from_config(config),
        }
    }
}

impl NodeLimit {
    pub fn from_config(config: &Config) -> Self {
        Self::new(config.list_max_listpack_size.get())
    }
}

impl SetLimits {
    pub fn from_config(config: &Config) -> Self {
        Self {
            intset_entries: config.set_max_intset_entries.get_usize(),
            listpack_entries: config.set_max_listpack_entries.get_usize(),
            listpack_value: config.set_max_listpack_value.get_usize(),
        }
    }
}

impl zset::Limits {
    pub fn from_config(config: &Config) -> Self {
        Self {
            entries: config.zset_max_listpack_entries.get_usize(),
            value_bytes: config.zset_max_listpack_value.get_usize(),
        }
    }
}

impl HashLimits {
    pub fn from_config(config: &Config) -> Self {
        Self {
            listpack_entries: config.hash_max_listpack_entries.get_usize(),
            listpack_value: config.hash_max_listpack_value.get_usize(),
        }
    }
}
