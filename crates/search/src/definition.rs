//! The definition of an index: which keys it covers, and its schema.

use std::time::Duration;

use tsubame_base::CompactSort;
use tsubame_json::Path;

use crate::error::{invalid, shown};
use crate::text::{STOP_WORDS, lowercase};
use crate::words::bad_argument;
use crate::{Error, Expression, Language, Name, Selection, Synonyms, VectorOptions, Words};

/// A power of two.
pub(crate) const FIELDS_MAX: usize = 1024;

/// A set of text fields is a `u128`.
const TEXT_FIELDS_MAX: usize = 128;

/// The most bytes in the words of a definition.
const DEFINITION_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Hash,
    Json,
}

#[derive(Debug, Clone)]
pub struct Definition {
    pub key_type: KeyType,
    /// At least one. The empty prefix covers all keys.
    pub prefixes: Vec<Name>,
    /// A key is a document only if this is true for it.
    pub filter: Option<Expression>,
    pub language: Language,
    pub language_field: Option<Name>,
    /// The default score of a document, from 0 to 1.
    pub score: f64,
    pub score_field: Option<Name>,
    pub payload_field: Option<Name>,
    /// Options such as `NOFREQS`, with which Redis saves memory by answering less exactly. They
    /// are only reported.
    pub storage_options: Vec<&'static str>,
    /// Sorted. `None` selects the default list.
    pub stop_words: Option<Vec<Name>>,
    /// `SKIPINITIALSCAN`: the keys that exist already are not indexed.
    pub skips_scan: bool,
    /// `TEMPORARY`: the index is deleted with its documents after this time without use.
    pub idle_max: Option<Duration>,
    /// Fields are only ever appended.
    pub fields: Vec<Field>,
    pub synonyms: Synonyms,
    /// The weight of each text field, by its ordinal.
    pub(crate) weights: Vec<f32>,
    selection: Selection,
}

#[derive(Debug, Clone)]
pub struct Field {
    /// The name of a hash field, or a JSONPath.
    pub identifier: Name,
    /// The name in queries.
    pub name: Name,
    pub kind: FieldKind,
    pub is_sortable: bool,
    /// `UNF`: the sort key keeps its case.
    pub is_unnormalized: bool,
    /// `false` for `NOINDEX`: the field matches no query.
    pub is_indexed: bool,
    /// `WITHSUFFIXTRIE`. It is only reported, because every field supports suffix queries.
    pub has_suffix_trie: bool,
    pub indexes_empty: bool,
    pub indexes_missing: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FieldKind {
    /// `ordinal` counts only the text fields.
    Text {
        ordinal: u8,
        weight: f64,
        is_stemmed: bool,
        /// Words also match those with the same Double Metaphone code.
        is_phonetic: bool,
    },
    Tag {
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Numeric,
    Geo,
    Shape {
        is_spherical: bool,
    },
    Vector(VectorOptions),
}

impl FieldKind {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Shape { .. } => "GEOSHAPE",
            Self::Vector(_) => "VECTOR",
        }
    }
}

impl Definition {
    /// Returns `true` if a document or a query of this size can have a polygon whose check takes
    /// more than about a millisecond.
    pub fn may_check_long(&self, bytes: usize) -> bool {
        bytes > 1024 && self.fields.iter().any(|it| matches!(it.kind, FieldKind::Shape { .. }))
    }

    /// Parses `[option ...] SCHEMA field ...`, in the syntax of `FT.CREATE`.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the words are malformed, or ask for a feature that is missing.
    pub fn parse(mut words: Words<'_>) -> Result<Self, Error> {
        Self::parse_options(&mut words)?.with_fields(words)
    }

    /// Returns the words of [`Definition::parse`] for the same index without its timer. Returns `None`
    /// unless they define a `TEMPORARY` index.
    pub fn without_timer<'a>(words: &'a [&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let mut fields = Words(words);
        Self::parse_options(&mut fields).ok()?.idle_max?;
        let (options, schema) = words.split_at(words.len() - fields.0.len() - 1);
        Some([options, &[b"TEMPORARY", b"-1"], schema].concat())
    }

    /// Checks the vector fields from position `first` on. This is separate from parsing, because a
    /// Redis primary can send other values.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if an option of a graph is out of range.
    pub fn check_graph_options(&self, first: usize) -> Result<(), Error> {
        self.fields[first..].iter().try_for_each(|field| match field.kind {
            FieldKind::Vector(options) => options.graph.check(),
            _ => Ok(()),
        })
    }

    /// Checks the paths of the fields from position `first` on. This is separate from parsing,
    /// because a stored definition must still load.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if a path has an invalid or unsupported regular expression.
    pub fn check_patterns(&self, first: usize) -> Result<(), Error> {
        let mut fields = self.fields[first..].iter().filter(|_| self.key_type == KeyType::Json);
        fields.try_for_each(|Field { identifier, .. }| {
            let checked = Path::parse(identifier).and_then(|path| path.check_patterns());
            checked.map_err(|error| invalid!("Invalid JSONPath '{}': {error}", shown(identifier)))
        })
    }

    /// Parses the words up to and including `SCHEMA`.
    fn parse_options(words: &mut Words<'_>) -> Result<Self, Error> {
        check_size(*words)?;
        let mut this = Self {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::ENGLISH,
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            storage_options: Vec::new(),
            stop_words: None,
            skips_scan: false,
            idle_max: None,
            fields: Vec::new(),
            synonyms: Synonyms::default(),
            weights: Vec::new(),
            selection: Selection::All,
        };
        while !words.eat("SCHEMA") {
            this.parse_option(words)?;
        }
        if this.prefixes.is_empty() {
            this.prefixes.push(Name::default());
        }
        let special = [&this.language_field, &this.score_field, &this.payload_field];
        special.into_iter().flatten().try_for_each(|it| this.check_identifier(it))?;
        Ok(this)
    }

    /// Returns the definition with further fields, in the syntax that follows `SCHEMA`.
    ///
    /// # Errors
    ///
    /// Like [`Definition::parse`].
    pub fn with_fields(mut self, mut words: Words<'_>) -> Result<Self, Error> {
        check_size(words)?;
        if words.is_empty() {
            return Err(invalid!("Fields arguments are missing"));
        }
        while !words.is_empty() {
            let field = self.parse_field(&mut words)?;
            if self.field(&field.name).is_some() {
                return Err(invalid!("Duplicate field in schema - {}", shown(&field.name)));
            } else if self.fields.len() == FIELDS_MAX {
                return Err(invalid!("Schema is limited to {FIELDS_MAX} fields"));
            }
            if let FieldKind::Text { weight, .. } = field.kind {
                self.weights.push(weight as f32);
            }
            self.fields.push(field);
        }
        let in_filter = self.filter.iter().flat_map(Expression::properties);
        let special = [&self.language_field, &self.score_field].into_iter().flatten();
        let identifiers = self.fields.iter().map(|field| &field.identifier).chain(special);
        self.selection = Selection::only(identifiers.chain(in_filter).map(|it| &**it));
        Ok(self)
    }

    /// Returns `true` if the name of a key has one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns `true` if segments may have the values of a field as they are written.
    pub(crate) fn keeps_originals(&self, field: &Field) -> bool {
        self.key_type == KeyType::Hash && matches!(field.kind, FieldKind::Tag { .. })
    }

    /// Returns the fields of a hash that indexing reads.
    pub fn selection(&self) -> &Selection {
        &self.selection
    }

    /// Returns the field with this name, and its position.
    pub fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| *field.name == *name)
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(list) => list.binary_search_by(|it| (**it).cmp(word)).is_ok(),
            None => {
                word.len() <= 5 && STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok()
            }
        }
    }

    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        let storage_options = ["NOOFFSETS", "NOHL", "NOFIELDS", "NOFREQS", "MAXTEXTFIELDS"];
        if words.eat("ON") {
            let name = words.value("ON")?;
            let found =
                crate::words::find(&[("HASH", KeyType::Hash), ("JSON", KeyType::Json)], name);
            self.key_type = found.ok_or_else(|| invalid!("Invalid rule type: {}", shown(name)))?;
        } else if words.eat("PREFIX") {
            self.prefixes = words.counted("PREFIX")?.0.iter().copied().map(Name::from).collect();
        } else if words.eat("FILTER") {
            self.filter = Some(Expression::parse(words.value("FILTER")?)?);
        } else if words.eat("LANGUAGE") {
            let language = Language::parse(words.value("LANGUAGE")?);
            self.language = language.ok_or_else(|| invalid!("Invalid language"))?;
        } else if words.eat("LANGUAGE_FIELD") {
            self.language_field = Some(words.value("LANGUAGE_FIELD")?.into());
        } else if words.eat("SCORE") {
            let score = words.number("SCORE").ok().filter(|it| (0.0..=1.0).contains(it));
            self.score = score.ok_or_else(|| invalid!("Invalid score"))?;
        } else if words.eat("SCORE_FIELD") {
            self.score_field = Some(words.value("SCORE_FIELD")?.into());
        } else if words.eat("PAYLOAD_FIELD") {
            self.payload_field = Some(words.value("PAYLOAD_FIELD")?.into());
        } else if words.eat("STOPWORDS") {
            let list = words.counted("STOPWORDS")?.0.iter();
            let mut list: Vec<Name> = list.map(|it| lowercase((*it).into()).into()).collect();
            list.compact_sort();
            list.dedup();
            self.stop_words = Some(list);
        } else if words.eat("SKIPINITIALSCAN") {
            self.skips_scan = true;
        } else if let Some(option) = storage_options.into_iter().find(|it| words.eat(it)) {
            self.storage_options.retain(|it| *it != option);
            self.storage_options.push(option);
        } else if words.eat("TEMPORARY") {
            let is_permanent = words.eat("-1");
            let seconds = (!is_permanent).then(|| words.integer("TEMPORARY")).transpose()?;
            if seconds == Some(0) {
                return Err(bad_argument("TEMPORARY", "Value is outside acceptable bounds"));
            }
            self.idle_max = seconds.map(|it| Duration::from_secs(it as u64));
        } else if words.is_empty() {
            return Err(invalid!("No schema found"));
        } else if !words.eat("ASYNC") {
            return Err(words.unknown());
        }
        Ok(())
    }

    fn parse_field(&self, words: &mut Words<'_>) -> Result<Field, Error> {
        let identifier = words.value("SCHEMA")?;
        self.check_identifier(identifier)?;
        let name = if words.eat("AS") { words.value("AS")? } else { identifier };
        let mut field = Field {
            identifier: identifier.into(),
            name: name.into(),
            kind: self.parse_kind(name, words)?,
            is_sortable: false,
            is_unnormalized: false,
            is_indexed: true,
            has_suffix_trie: false,
            indexes_empty: false,
            indexes_missing: false,
        };
        while field.parse_option(words)? {}
        let keeps_case = match field.kind {
            FieldKind::Tag { is_case_sensitive, .. } => is_case_sensitive,
            kind => kind == FieldKind::Numeric,
        };
        field.is_unnormalized |= keeps_case || self.key_type == KeyType::Json;
        field.is_unnormalized &= field.is_sortable;
        Ok(field)
    }

    fn parse_kind(&self, name: &[u8], words: &mut Words<'_>) -> Result<FieldKind, Error> {
        if words.eat("TEXT") {
            if self.weights.len() == TEXT_FIELDS_MAX {
                return Err(invalid!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields"));
            }
            Ok(FieldKind::Text {
                ordinal: self.weights.len() as u8,
                weight: 1.0,
                is_stemmed: true,
                is_phonetic: false,
            })
        } else if words.eat("TAG") {
            let separator = (self.key_type == KeyType::Hash).then_some(b',');
            Ok(FieldKind::Tag { separator, is_case_sensitive: false })
        } else if words.eat("NUMERIC") {
            Ok(FieldKind::Numeric)
        } else if words.eat("GEO") {
            Ok(FieldKind::Geo)
        } else if words.eat("VECTOR") {
            VectorOptions::parse(words).map(FieldKind::Vector)
        } else if words.eat("GEOSHAPE") {
            Ok(FieldKind::Shape { is_spherical: words.eat("SPHERICAL") || !words.eat("FLAT") })
        } else if words.is_empty() {
            Err(invalid!("Field `{}` does not have a type", shown(name)))
        } else {
            Err(invalid!("Invalid field type for field `{}`", shown(name)))
        }
    }

    fn check_identifier(&self, identifier: &[u8]) -> Result<(), Error> {
        match self.key_type {
            KeyType::Hash => Ok(()),
            KeyType::Json => Path::parse(identifier)
                .map(drop)
                .map_err(|error| invalid!("Invalid JSONPath '{}': {error}", shown(identifier))),
        }
    }
}

impl Field {
    /// Returns `false` if the next word is not an option of this field.
    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<bool, Error> {
        let has_terms = matches!(self.kind, FieldKind::Text { .. } | FieldKind::Tag { .. });
        let is_vector = matches!(self.kind, FieldKind::Vector(_));
        match &mut self.kind {
            FieldKind::Text { is_stemmed, .. } if words.eat("NOSTEM") => *is_stemmed = false,
            FieldKind::Text { weight, .. } if words.eat("WEIGHT") => {
                *weight = words.number("weight")?;
                if !(0.0..=1e9).contains(weight) {
                    return Err(bad_argument("weight", "Value is outside acceptable bounds"));
                }
            }
            FieldKind::Text { is_phonetic, .. } if words.eat("PHONETIC") => {
                let matchers = ["dm:en", "dm:fr", "dm:pt", "dm:es"].map(|it| (it, true));
                let unknown = || invalid!("Matcher Format: dm:en, dm:fr, dm:pt or dm:es");
                *is_phonetic =
                    crate::words::find(&matchers, words.value("PHONETIC")?).ok_or_else(unknown)?;
            }
            FieldKind::Tag { separator, .. } if words.eat("SEPARATOR") => {
                let text = words.value("SEPARATOR")?;
                let [byte] = text else {
                    let text = shown(text);
                    return Err(invalid!("Tag separator must be a single character. Got `{text}`"));
                };
                *separator = Some(*byte);
            }
            FieldKind::Tag { is_case_sensitive, .. } if words.eat("CASESENSITIVE") => {
                *is_case_sensitive = true;
            }
            _ if has_terms && words.eat("WITHSUFFIXTRIE") => self.has_suffix_trie = true,
            _ if has_terms && words.eat("INDEXEMPTY") => self.indexes_empty = true,
            _ if words.eat("INDEXMISSING") => self.indexes_missing = true,
            _ if !is_vector && words.eat("SORTABLE") => self.is_sortable = true,
            _ if self.is_sortable && words.eat("UNF") => self.is_unnormalized = true,
            _ if !is_vector && words.eat("NOINDEX") => self.is_indexed = false,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn check_size(words: Words<'_>) -> Result<(), Error> {
    match words.0.iter().map(|word| word.len() + 1).sum::<usize>() {
        ..=DEFINITION_BYTES_MAX => Ok(()),
        _ => Err(invalid!("A definition is limited to {DEFINITION_BYTES_MAX} bytes")),
    }
}
