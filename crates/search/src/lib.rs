//! The search engine. Knows nothing of clients, commands, RESP or the keyspace.
//!
//! An index is a [`View`]: an immutable list of segments. [`View::apply`] returns the view after
//! some documents have changed, and shares everything else with the old one. A [`Query`] is
//! evaluated on one view, and reads the contents of documents through a [`Host`]. See
//! `docs/internals/search.md`.

mod aggregate;
mod context;
mod deadlines;
mod definition;
mod error;
mod excerpt;
mod expression;
mod extract;
mod geo;
mod graph;
mod load;
mod merge;
mod plan;
mod query;
mod search;
mod segment;
mod shape;
mod slots;
mod source;
mod spelling;
mod strings;
mod suggestions;
mod synonyms;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;
mod view;
pub mod wire;
mod words;

pub use aggregate::{Aggregation, Fusion, Hybrid, PROPERTIES_MAX, Reducer, Step};
pub use context::{Context, Fetched, Host};
pub use definition::{Definition, Field, FieldKind, KeyType};
pub use error::Error;
pub use excerpt::{Highlight, Summary};
pub use expression::Expression;
pub use extract::Failure;
pub use graph::{LinkStep, Linked};
pub use load::Projection;
pub use merge::{Merge, Merged};
pub use plan::{CorpusNeed, Plan, TagValues};
pub use query::{Corpus, NodeProfile, Profile, Query, QueryOptions, Scorer};
pub use search::{Hit, Page, Search, SortBy};
pub use slots::Slots;
pub use source::{Contents, HashFields, Selection, Source};
pub use spelling::{Dictionary, Misspelling, SpellCheck};
pub use suggestions::{Suggestion, Suggestions};
pub use synonyms::Synonyms;
pub use text::Language;
pub use value::{Value, format_number};
pub use vector::{Algorithm, GraphOptions, VectorOptions};
pub use view::{SegmentHandle, Statistics, View};
pub use words::Words;

/// An owned byte string, such as the name of a key or a field.
pub type Name = Box<[u8]>;
