//! Switches that `DEBUG` subcommands set for tests.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;
use tsubame_storage::oplog::Reader;
use tsubame_storage::rdb;

/// The default interval at which `rbp` in `CLIENT LIST`, the peak reply size, is reset.
pub const REPLY_PEAK_RESET_MS: i64 = 5000;

/// The state that `DEBUG` controls. The default is normal operation.
#[derive(Debug)]
pub struct DebugSwitches {
    /// `DEBUG SET-ACTIVE-EXPIRE`.
    pub active_expire: AtomicBool,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`: scripts may call commands that are normally forbidden.
    pub scripts_allow_all_commands: AtomicBool,
    /// `DEBUG SET-SKIP-CHECKSUM-VALIDATION`: payloads are accepted regardless of their checksum.
    pub skips_checksums: AtomicBool,
    /// `DEBUG SLEEP` holds the barrier. Commands that need no locks wait too.
    pub is_sleeping: AtomicBool,
    /// `DEBUG PAUSE-CRON`: the workers skip their cron.
    pub cron_paused: AtomicBool,
    /// `DEBUG FORCE-DEFRAG`: defragmentation runs continuously and moves every small allocation.
    pub forces_defrag: AtomicBool,
    /// `DEBUG REPLYBUFFER RESIZING`.
    pub reply_resizing: AtomicBool,
    /// `DEBUG REPLYBUFFER PEAK-RESET-TIME`. A negative value means never.
    pub reply_peak_reset_ms: AtomicI64,
    /// `DEBUG SLOTMIGRATION PREVENT-PAUSE`: outgoing slot migrations do not enter their final
    /// phase.
    pub prevents_migration_pause: AtomicBool,
    /// `DEBUG SLOTMIGRATION PREVENT-FAILOVER`: this node does not take over imported slots.
    pub prevents_migration_failover: AtomicBool,
    /// `DEBUG RESTART`: the process restarts this long after the server has stopped.
    pub restart_delay_ms: Mutex<Option<u64>>,
    /// `DEBUG OPLOG`: the position up to which the log has been returned.
    pub log_reader: Mutex<Option<Reader>>,
}

impl Default for DebugSwitches {
    fn default() -> Self {
        Self {
            active_expire: AtomicBool::new(true),
            scripts_allow_all_commands: AtomicBool::new(false),
            skips_checksums: AtomicBool::new(false),
            is_sleeping: AtomicBool::new(false),
            cron_paused: AtomicBool::new(false),
            forces_defrag: AtomicBool::new(false),
            reply_resizing: AtomicBool::new(true),
            reply_peak_reset_ms: AtomicI64::new(REPLY_PEAK_RESET_MS),
            prevents_migration_pause: AtomicBool::new(false),
            prevents_migration_failover: AtomicBool::new(false),
            restart_delay_ms: Mutex::default(),
            log_reader: Mutex::default(),
        }
    }
}

impl DebugSwitches {
    /// Returns a `DUMP` or `FUNCTION DUMP` payload for decoding. If validation is disabled, its
    /// checksum is replaced with the correct one.
    pub fn prepare_payload<'a>(&self, payload: &'a [u8]) -> Cow<'a, [u8]> {
        match self.skips_checksums.load(Relaxed) {
            true => Cow::Owned(rdb::with_checksum(payload)),
            false => Cow::Borrowed(payload),
        }
    }
}
