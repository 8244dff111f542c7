//! One key with its value: the layout of an entry, the value types, and their compact forms.
//!
//! This module does not know about tables, shards or files.

mod audit;
mod dictionary;
mod drift;
pub(crate) mod entry;
mod labels;
pub(crate) mod limits;
pub(crate) mod obj;
mod restored;
mod schedule;
pub(crate) mod str_ref;
mod stripes;
mod template;
mod template_cache;
mod training;
pub(crate) mod usage;
pub mod value;

pub use audit::Audit;
pub(crate) use dictionary::Dictionary;
pub use entry::{
    EMBEDDED_BYTES_MAX, Entry, Expanded, Expansions, HashRef, KeyRef, Occasion, ValueRef,
    pending_list_bytes,
};
pub use labels::Labels;
pub use limits::FromConfig;
pub use obj::{Obj, ObjType, Typed, WrongType};
pub use restored::RestoredDictionaries;
pub use schedule::Urgency;
pub use str_ref::StrRef;
pub use template::TemplateStats;
pub(crate) use template::{TEMPLATES_MAX, Template};
pub(crate) use training::{Attempt, Dictionaries, PAYLOAD_BYTES_MAX};
pub use training::{CompressionStats, Compressor};
pub use usage::Usage;
