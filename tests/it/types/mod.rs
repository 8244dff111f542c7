//! Behavior of the data types that a transcript cannot express.

mod arrays;
mod element_ttl;
mod json;
mod list_compression;
mod probabilistic;
mod set_ttl;
mod sorting;
mod streams;
mod time_series;
mod vector_set;
