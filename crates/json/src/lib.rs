//! JSON documents and JSONPath queries. Knows nothing of keys, clients or RESP.
//!
//! A [`Document`] is stored as *canonical text*: JSON without whitespace, with one spelling for
//! each string and number. A large array or object is a tree of pieces of that text. Copies share
//! all of their pieces, so a copy costs O(1) and a change rewrites only the pieces on its way. See
//! `docs/internals/json.md`.

mod budget;
mod container;
mod document;
mod draft;
mod edit;
mod error;
mod float_type;
mod format;
mod incremental;
mod number;
mod parse;
mod path;
mod relocate;
mod scan;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod value;

pub use budget::Budget;
pub use document::Document;
pub use edit::{Editor, Location, outermost};
pub use error::Error;
pub use float_type::FloatType;
pub use format::Format;
pub use incremental::IncrementalParser;
pub use number::{Number, Operation};
pub use path::{Matches, Path};
pub use relocate::Relocator;
pub use text::{Name, write_string};
pub use value::{Entries, Entry, Kind, Numbers, Value};

/// The deepest nesting of arrays and objects in a document. Recursion over a document of this depth
/// fits in the default stack of a thread, also without optimization.
pub const DEPTH_MAX: usize = 512;

/// The deepest nesting in an argument of a command, as in Redis.
pub const INPUT_DEPTH_MAX: usize = 127;

/// The length of canonical text beyond which a document cannot grow.
pub const BYTES_MAX: usize = 512 << 20;
