//! Moving keys and slots between servers.

mod command_format;
mod import_mode;
mod keys;
pub(crate) mod resharding;
mod slot_import;
pub(crate) mod slots;
