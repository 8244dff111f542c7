//! Reads the values of the fields of a schema from a hash or a JSON document, and checks them.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tsubame_hnsw::Vector;
use tsubame_json::{Budget, Kind, Path};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::{invalid, shown};
use crate::geo::Point;
use crate::load::{Loader, Projection};
use crate::shape::Shape;
use crate::value::parse_number;
use crate::{Contents, Definition, Field, FieldKind, KeyType, Language, Name, Source, Value};

/// The most bytes in the indexed values of one document. It keeps a segment below 4 GiB.
const DOCUMENT_BYTES_MAX: usize = 128 << 20;

/// Why a key is not in its index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub key: Name,
    /// The position of the field in the schema.
    pub field: Option<usize>,
    pub reason: String,
}

const FIELD_COUNT_MASK: u64 = 2 * crate::definition::FIELDS_MAX as u64 - 1;

/// The indexed values of a document.
pub(crate) struct Extracted<'a> {
    /// One item per field of the schema. `None` if the field is missing.
    pub fields: Vec<Option<Values<'a>>>,
    pub score: f32,
    pub language: Language,
    /// Identifies all of the above. Its low bits are the length of `fields`.
    pub digest: u64,
}

/// The values of one field. Only the lists for its type are used.
#[derive(Default)]
pub(crate) struct Values<'a> {
    /// Texts, lists of tags, points or shapes as they are written.
    pub strings: SmallVec<[Cow<'a, [u8]>; 1]>,
    /// Numbers, or the longitude and latitude of each point.
    pub numbers: SmallVec<[f64; 2]>,
    pub vectors: Vec<Arc<Vector>>,
    pub shapes: Vec<Arc<Shape>>,
}

/// A definition with its parsed paths.
pub(crate) struct Extractor<'d> {
    definition: &'d Definition,
    /// One item per field of a JSON index.
    paths: Vec<Path<'d>>,
    /// The properties of the filter.
    filter_inputs: Vec<Loader<'d>>,
    score: Option<Loader<'d>>,
    language: Option<Loader<'d>>,
}

impl Definition {
    /// Returns `true` if a value passes the filter, and its fields can be indexed.
    pub fn accepts(&self, key: &[u8], source: &Source) -> bool {
        Extractor::new(self).extract(key, source).is_ok_and(|document| document.is_some())
    }
}

impl<'d> Extractor<'d> {
    pub(crate) fn new(definition: &'d Definition) -> Self {
        let fields = definition.fields.iter().filter(|_| definition.key_type == KeyType::Json);
        let parse = |it: &'d Field| Path::parse(&it.identifier).expect("the definition is valid");
        let special = |it: &'d Option<Name>| it.as_ref().map(|it| Loader::raw(definition, it));
        let inputs = definition.filter.iter().flat_map(|filter| filter.properties());
        Self {
            definition,
            paths: fields.map(parse).collect(),
            filter_inputs: inputs
                .map(|it| Loader::new(definition, it, Projection::TYPED))
                .collect(),
            score: special(&definition.score_field),
            language: special(&definition.language_field),
        }
    }

    /// Returns `None` if the filter of the index rejects the key.
    pub(crate) fn extract<'a>(
        &self,
        key: &[u8],
        source: &'a Source,
    ) -> Result<Option<Extracted<'a>>, Failure> {
        self.extract_fields(key, source, self.definition.fields.len())
    }

    /// Returns `true` if a document still has this digest. The fields that the schema has gained since
    /// it was indexed do not count.
    pub(crate) fn is_unchanged(&self, key: &[u8], source: &Source, digest: u64) -> bool {
        let document = self.extract_fields(key, source, (digest & FIELD_COUNT_MASK) as usize);
        document.is_ok_and(|it| it.is_some_and(|it| it.digest == digest))
    }

    fn extract_fields<'a>(
        &self,
        key: &[u8],
        source: &'a Source,
        field_count: usize,
    ) -> Result<Option<Extracted<'a>>, Failure> {
        let (definition, failure) =
            (self.definition, |field, reason| Failure { key: key.into(), field, reason });
        if let Some(filter) = &definition.filter {
            let inputs =
                self.filter_inputs.iter().map(|it| it.load(key, source).unwrap_or_default());
            let inputs: Vec<Value> = inputs.collect();
            let mut bytes = 0;
            let result = filter.evaluate(&|index| &inputs[index], &mut |more| {
                bytes += more;
                let excess = || invalid!("The values of FILTER exceed {DOCUMENT_BYTES_MAX} bytes");
                if bytes <= DOCUMENT_BYTES_MAX { Ok(()) } else { Err(excess()) }
            });
            if !result.map_err(|error| failure(None, error.to_string()))?.is_true() {
                return Ok(None);
            }
        }
        let (mut fields, mut bytes) = (Vec::with_capacity(field_count), 0);
        for index in 0..field_count {
            let values = self.values(index, source).map_err(|it| failure(Some(index), it))?;
            bytes += values.as_ref().map_or(0, Values::bytes);
            if bytes > DOCUMENT_BYTES_MAX || source.is_too_large() {
                let reason = format!("The indexed values exceed {DOCUMENT_BYTES_MAX} bytes");
                return Err(failure(None, reason));
            }
            fields.push(values);
        }
        let special = |loader: &Option<Loader<'_>>| loader.as_ref()?.load(key, source);
        let score = special(&self.score).and_then(|it| it.to_number()).filter(|it| it.is_finite());
        let language = special(&self.language).and_then(|it| Language::parse(&it.to_text()?));
        let mut document = Extracted {
            fields,
            score: score.unwrap_or(definition.score) as f32,
            language: language.unwrap_or(definition.language),
            digest: 0,
        };
        document.digest = document.compute_digest();
        Ok(Some(document))
    }

    fn values<'a>(&self, index: usize, source: &'a Source) -> Result<Option<Values<'a>>, String> {
        let (kind, mut values) = (&self.definition.fields[index].kind, Values::default());
        match &source.contents {
            Contents::Hash(fields) => match fields.get(&self.definition.fields[index].identifier) {
                Some(text) => values.add_text(kind, text.into())?,
                None => return Ok(None),
            },
            Contents::Json(document) => {
                let mut budget = Budget::proportional();
                budget.extend_for(document.text_len());
                // A failure would remove the whole document from an index that is stored.
                budget.ignores_invalid_patterns = true;
                let matches = self.paths[index].select(document.root(), &mut budget);
                let matches = matches.map_err(|error| error.to_string())?;
                if matches.values().len() == 0 {
                    return Ok(None);
                }
                for value in matches.values() {
                    // A path can select the same value many times.
                    budget.charge_copy(value.text_len()).map_err(|error| error.to_string())?;
                    values.add_json(kind, value)?;
                }
            }
        }
        Ok(Some(values))
    }
}

impl<'a> Values<'a> {
    /// Adds the value of a hash field.
    fn add_text(&mut self, kind: &FieldKind, text: Cow<'a, [u8]>) -> Result<(), String> {
        match kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => self.strings.push(text),
            FieldKind::Numeric => {
                let invalid = || format!("Invalid numeric value: '{}'", shown(&text));
                self.numbers.push(parse_number(&text).ok_or_else(invalid)?);
            }
            FieldKind::Geo => {
                let point = Point::parse(&text).ok_or("Invalid geo string")?;
                self.numbers.extend([point.longitude, point.latitude]);
                self.strings.push(text);
            }
            FieldKind::Vector(options) => {
                let (len, expected) = (text.len(), options.format.blob_bytes());
                if len != expected {
                    return Err(format!(
                        "Could not add vector with blob size {len} (expected size {expected})"
                    ));
                }
                let invalid = "Could not add vector with an element that is not finite";
                self.vectors.push(options.format.vector(&text).ok_or(invalid)?.into());
            }
            FieldKind::Shape { is_spherical } => {
                let shape = Shape::parse(&text, *is_spherical);
                self.shapes
                    .push(shape.map_err(|it| format!("Error indexing geoshape: {it}"))?.into());
                self.strings.push(text);
            }
        }
        Ok(())
    }

    /// Adds a value that a path selects. An array stands for its elements, unless it is a vector.
    fn add_json(&mut self, kind: &FieldKind, value: tsubame_json::Value<'a>) -> Result<(), String> {
        match (kind, value.kind()) {
            (FieldKind::Vector(options), Kind::Array) => {
                let (format, mut blob) = (options.format, Vec::new());
                for (index, entry) in value.entries().enumerate() {
                    let number = entry.value.as_number().map(|it| it.to_f64());
                    if !number.is_some_and(|it| format.element_type.encode(it, &mut blob)) {
                        return Err(format!("Invalid vector element at index {index}"));
                    }
                }
                if blob.len() != format.blob_bytes() {
                    let (expected, len) = (format.dimensions, value.count());
                    return Err(format!("Invalid vector length. Expected {expected}, got {len}"));
                }
                self.add_text(kind, blob.into())
            }
            (_, Kind::Array) => value.entries().try_for_each(|it| self.add_scalar(kind, it.value)),
            _ => self.add_scalar(kind, value),
        }
    }

    fn add_scalar(
        &mut self,
        kind: &FieldKind,
        value: tsubame_json::Value<'a>,
    ) -> Result<(), String> {
        match (kind, value.kind()) {
            (_, Kind::Null) => {}
            (
                FieldKind::Text { .. }
                | FieldKind::Tag { .. }
                | FieldKind::Geo
                | FieldKind::Shape { .. },
                Kind::String,
            ) => {
                self.add_text(kind, value.as_string().unwrap_or_default())?;
            }
            (FieldKind::Tag { .. }, Kind::Boolean) => self.strings.push(value.to_text()),
            (FieldKind::Numeric, Kind::Number) => {
                self.numbers.extend(value.as_number().map(|it| it.to_f64()));
            }
            (_, found) => {
                let expected = kind.name();
                return Err(format!(
                    "Invalid JSON type: {found:?} cannot be indexed as {expected}"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> usize {
        let strings = self.strings.iter().map(|it| it.len() + 8).sum::<usize>();
        strings
            + 8 * self.numbers.len()
            + self.vectors.iter().map(|it| it.heap_bytes()).sum::<usize>()
    }
}

impl Extracted<'_> {
    fn compute_digest(&self) -> u64 {
        // A secret seed prevents a client from making two versions look the same.
        let mut digest =
            crate::strings::hasher().hash_one((self.score.to_bits(), self.language.name()));
        let mut mix = |bytes: &[u8]| digest = xxh3_64_with_seed(bytes, digest);
        for values in &self.fields {
            mix(&values
                .as_ref()
                .map_or(0, |it| 1 + it.strings.len() + it.vectors.len())
                .to_le_bytes());
            let Some(Values { strings, numbers, vectors, .. }) = values else { continue };
            strings.iter().for_each(|string| mix(string));
            numbers.iter().for_each(|number| mix(&number.to_le_bytes()));
            vectors.iter().for_each(|vector| mix(vector.bytes()));
        }
        digest & !FIELD_COUNT_MASK | self.fields.len() as u64
    }
}
