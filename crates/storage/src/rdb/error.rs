//! RDB decoding errors.

use std::io;

use crate::extension::UnknownExtension;
use crate::object::value::{extension_types, module_name, module_version};

/// The input is not valid RDB, or contains data that cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    #[error("invalid RDB signature")]
    Magic,
    // External tools match on the text before the version.
    #[error("Can't handle RDB format version {0}")]
    Version(String),
    #[error("the snapshot has rdb-format native; run 'tsubame convert-rdb' on it first")]
    Native,
    #[error("unknown type {0}")]
    UnknownType(u8),
    /// The same in a file, where the name of the key follows the type.
    #[error("unknown type {code}")]
    UnknownKeyType { code: u8, key: Vec<u8> },
    #[error("{0}")]
    Malformed(&'static str),
    #[error("unexpected end of file")]
    Truncated,
    #[error("wrong checksum: stored {stored:016x}, computed {computed:016x}")]
    Checksum { stored: u64, computed: u64 },
    #[error("a value of module type '{0}' cannot be loaded")]
    Module(String),
    #[error("encoding version {version} of module type '{module}' is newer than this server knows")]
    ModuleVersion { module: String, version: u16 },
    #[error(transparent)]
    Extension(#[from] UnknownExtension),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl RdbError {
    /// Returns the error for a module type ID that no registered type decodes.
    pub(super) fn for_module(id: u64) -> Self {
        let (module, version) = (module_name(id), module_version(id));
        match extension_types().iter().any(|known| known.name == module) {
            true => Self::ModuleVersion { module, version },
            false => Self::Module(module),
        }
    }
}
