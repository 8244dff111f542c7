//! Reads the values that a query returns from the current contents of its documents.

use std::sync::Arc;

use tsubame_json::{Budget, Kind, Number, Path};

use crate::error::invalid;
use crate::extract::Extractor;
use crate::value::parse_number;
use crate::view::Address;
use crate::{
    Contents, Context, Definition, Error, Fetched, FieldKind, KeyType, Name, Query, Selection,
    Source, Value, View,
};

/// The property that holds the name of a document's key.
pub(crate) const KEY_PROPERTY: &[u8] = b"__key";

/// The steps that the copy of a document costs, besides one per [`BYTES_PER_STEP`].
const STEPS_PER_FETCH: usize = 50;
const BYTES_PER_STEP: usize = 16;

/// How the values of a document are represented.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Projection {
    /// Numbers become [`Value::Exact`], instead of staying text.
    pub has_numbers: bool,
    /// A JSONPath yields all its matches, as in dialect 3, instead of the first one.
    pub has_all_matches: bool,
}

impl Projection {
    pub(crate) const TYPED: Self = Self { has_numbers: true, has_all_matches: false };
}

/// Reads one property.
pub(crate) struct Loader<'a> {
    /// The name of a hash field, or a JSONPath.
    pub identifier: &'a [u8],
    /// `None` in an index of hashes, or if the path is invalid. Such a path selects nothing.
    path: Option<Path<'a>>,
    is_numeric: bool,
    projection: Projection,
}

impl<'a> Loader<'a> {
    /// `name` is that of a field of the schema, or else an identifier.
    pub(crate) fn new(definition: &'a Definition, name: &'a [u8], projection: Projection) -> Self {
        let Some((_, field)) = definition.field(name) else {
            return Self { projection, ..Self::raw(definition, name) };
        };
        // Redis answers from the sort key, which is a single value.
        let has_all_matches = projection.has_all_matches && !field.is_unnormalized;
        Self {
            is_numeric: field.kind == FieldKind::Numeric,
            projection: Projection { has_all_matches, ..projection },
            ..Self::raw(definition, &field.identifier)
        }
    }

    pub(crate) fn raw(definition: &Definition, identifier: &'a [u8]) -> Self {
        let is_json = definition.key_type == KeyType::Json;
        let path = is_json.then(|| Path::parse(identifier).ok()).flatten();
        Self { identifier, path, is_numeric: false, projection: Projection::default() }
    }

    /// Returns `None` if the document lacks the property.
    pub(crate) fn load(&self, key: &[u8], source: &Source) -> Option<Value> {
        if self.identifier == KEY_PROPERTY {
            return Some(Value::text(key));
        }
        let document = match &source.contents {
            Contents::Json(document) => document,
            Contents::Hash(fields) => {
                let text = fields.get(self.identifier)?;
                let is_number = self.is_numeric && self.projection.has_numbers;
                let number = is_number.then(|| parse_number(text)).flatten();
                return Some(number.map_or_else(|| Value::text(text), Value::Exact));
            }
        };
        let mut budget = Budget::proportional();
        budget.extend_for(document.text_len());
        let matches = self.path.as_ref()?.select(document.root(), &mut budget).ok()?;
        let first = matches.values().next()?;
        if !self.projection.has_all_matches {
            return Some(self.scalar(first));
        }
        let mut text = Vec::new();
        for value in matches.values() {
            budget.charge_copy(value.text_len()).ok()?;
            text.push(if text.is_empty() { b'[' } else { b',' });
            value.write(&mut text);
        }
        text.push(b']');
        let first = match first.kind() {
            Kind::Array => first.entry(0).map_or(Value::Null, |it| self.scalar(it.value)),
            _ => self.scalar(first),
        };
        Some(Value::Json(Arc::new((first, text))))
    }

    fn scalar(&self, value: tsubame_json::Value<'_>) -> Value {
        match (value.kind(), value.as_number()) {
            (Kind::Null, _) => Value::Null,
            (Kind::Boolean, _) => Value::boolean(value.as_bool() == Some(true)),
            (Kind::String, _) => Value::text(&value.as_string().unwrap_or_default()),
            (_, Some(number)) if self.projection.has_numbers => Value::Exact(number.to_f64()),
            (_, Some(Number::Double(number))) => Value::Exact(number),
            _ => Value::text(&value.to_text()),
        }
    }
}

/// Returns the names and values of all fields of a hash, or `$` with the whole JSON document.
pub(crate) fn load_all(
    definition: &Definition,
    source: &Source,
    projection: Projection,
) -> Vec<(Name, Value)> {
    let Contents::Hash(fields) = &source.contents else {
        let root = Loader { projection, ..Loader::raw(definition, b"$") }.load(b"", source);
        return vec![(Name::from(*b"$"), root.unwrap_or_default())];
    };
    let hidden = [&definition.score_field, &definition.payload_field, &definition.language_field];
    let shown = fields.iter().filter(|it| hidden.iter().all(|name| name.as_deref() != Some(it.0)));
    shown.map(|(name, value)| (name.into(), Value::text(value))).collect()
}

/// Returns the work of finding this many properties in the copy of one document.
pub(crate) fn lookup_steps(count: usize) -> usize {
    count * count / 2
}

impl View {
    /// Copies the current contents of at most [`Context::FETCH_KEYS_MAX`] documents that match
    /// one of `queries` in this view. An item is `None` if its document no longer matches.
    /// `on_change` gets the position of each document with other indexed values, and a view of it alone.
    pub(crate) fn fetch(
        &self,
        queries: &[Query],
        addresses: &[Address],
        selection: &Selection,
        on_change: &mut dyn FnMut(usize, &View),
        cx: &mut Context<'_>,
    ) -> Result<Vec<Option<Source>>, Error> {
        let name_count = if let Selection::Only(names) = selection { names.len() } else { 0 };
        cx.charge(addresses.len() * (STEPS_PER_FETCH + 10 * name_count))?;
        let keys: Vec<&[u8]> = addresses.iter().map(|address| self.key(*address)).collect();
        let Fetched { mut sources, is_view_current } = cx.host.fetch(&keys, selection)?;
        if sources.iter().flatten().any(Source::is_too_large) {
            return Err(invalid!("A document is too large to be returned. Request fewer fields"));
        }
        cx.charge(
            sources.iter().flatten().map(Source::heap_bytes).sum::<usize>() / BYTES_PER_STEP,
        )?;
        if is_view_current {
            return Ok(sources);
        }
        let extractor = Extractor::new(self.definition());
        for (at, (source, key)) in sources.iter_mut().zip(keys).enumerate() {
            let digest = self.digest(addresses[at]);
            if source.as_ref().is_some_and(|it| extractor.is_unchanged(key, it, digest)) {
                continue;
            }
            let alone = self.cleared().apply([(key, source.as_ref())], &mut drop);
            if !queries
                .iter()
                .try_fold(false, |any, it| Ok::<_, Error>(any || it.has_matches(&alone, cx)?))?
            {
                *source = None;
            } else {
                on_change(at, &alone);
            }
        }
        Ok(sources)
    }
}
