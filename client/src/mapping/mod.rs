//! Conversions between serde types and values, hash fields and stream entry fields.

mod decode;
mod encode;
mod fields;
mod json;

pub use fields::Fields;
pub use json::Json;
