//! All that code outside tiered storage may ask about it. Each method also works without a tier.

use crate::keyspace::{Entry, Store};
use crate::tier::ColdReadError;

impl Store {
    /// Returns `true` if values can be cold. The store of an offloaded command has no tier.
    #[inline]
    pub fn is_tiered(&self) -> bool {
        self.tier.is_some()
    }

    /// Returns `true` if a resident value may have cold nodes.
    #[inline]
    pub fn may_have_cold_nodes(&self) -> bool {
        self.tier.is_some_and(|tier| tier.nodes.has_been_used())
    }

    /// Returns `true` if old chunks of time series move to an archive.
    pub fn has_archive(&self) -> bool {
        self.tier.is_some_and(|tier| tier.archive.is_enabled())
    }

    /// Returns the size in bytes of the live records on the device.
    pub fn device_bytes(&self) -> u64 {
        self.tier.map_or(0, |tier| tier.log.usage().live_bytes)
    }

    /// Loads the values of stubs that are not in the keyspace. It blocks, but reads concurrently.
    ///
    /// # Errors
    ///
    /// Fails if a record cannot be read or decoded.
    pub fn load_stubs(&self, stubs: &mut [Entry]) -> Result<(), ColdReadError> {
        self.tier.map_or(Ok(()), |tier| tier.load_all(stubs))
    }
}
