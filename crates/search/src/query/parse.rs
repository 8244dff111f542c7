//! Parses the operators and the words of a query. `predicate.rs` has the other kinds of fields.
//!
//! ```text
//! dialects 2 to 4                          dialect 1
//! expression = sequence ("|" sequence)*    expression = union+
//! sequence   = unary+                      union      = unary ("|" unary)*
//! unary      = ("-" | "~") unary           unary      = ("-" | "~") expression
//!            | "@" fields ":" unary                   | "@" fields ":" union
//!            | primary attributes*                    | (word+ | primary) attributes*
//! ```

use std::borrow::Cow;

use super::pattern::Pattern;
use super::scanner::Scanner;
use super::{Distance, Kind, Node, Proximity, Query, QueryOptions, Scope};
use crate::error::{invalid, shown};
use crate::text::{self, PHONETIC_MARK, lowercase, unescape};
use crate::value::parse_number;
use crate::{Definition, Error, Field, FieldKind, Language, Name};

/// The deepest nesting. Recursion to this depth fits in the stack of a script.
const DEPTH_MAX: usize = 128;

/// The longest text of a query, with the values of its parameters other than vectors.
const QUERY_BYTES_MAX: usize = 4 << 20;

/// Each operand and each word counts as this much further text, which limits their number.
const NODE_BYTES: usize = 32;

/// `None` if the text has only stop words.
type Parsed = Result<Option<Node>, Error>;

pub(super) struct Parser<'a> {
    pub definition: &'a Definition,
    pub options: &'a QueryOptions<'a>,
    pub scanner: Scanner<'a>,
    pub distances: Vec<Distance>,
    /// The vertices of all shapes.
    pub vertex_count: usize,
    /// See [`Query::field_count`].
    field_count: usize,
    /// One bit per ordinal of a `PHONETIC` field.
    phonetic_fields: u128,
    depth: usize,
    bytes: usize,
}

/// What an operator passes down to its words.
#[derive(Clone, Copy)]
struct Inherited {
    /// One bit per ordinal of a text field.
    fields: u128,
    /// The words follow `@name:`.
    has_field: bool,
    is_stemmed: bool,
}

pub(super) fn parse(
    definition: &Definition,
    text: &[u8],
    options: &QueryOptions<'_>,
) -> Result<Query, Error> {
    let (scanner, distances) = (Scanner::new(text, options.dialect > 1), Vec::new());
    let mut parser = Parser {
        definition,
        options,
        scanner,
        distances,
        vertex_count: 0,
        field_count: 0,
        phonetic_fields: 0,
        depth: 0,
        bytes: 0,
    };
    parser.phonetic_fields =
        parser.text_fields(|it| matches!(it.kind, FieldKind::Text { is_phonetic: true, .. }));
    parser.add_bytes(text.len())?;
    let fields = parser.text_fields(|_| true);
    let mut root = match parser.scanner.peek() {
        None => None,
        Some(_) => parser.expression(Inherited {
            fields,
            has_field: false,
            is_stemmed: !options.is_verbatim,
        })?,
    };
    let nearest = parser.scanner.eat("=>").then(|| parser.nearest_neighbors()).transpose()?;
    if parser.scanner.peek().is_some() {
        return Err(parser.scanner.error());
    }
    let filters = options.filters.iter().map(|words| parser.filter(words).map(Node::from));
    let mut conditions = filters.collect::<Result<Vec<_>, _>>()?;
    let keys = options.keys.map(|keys| keys.iter().copied().map(Name::from).collect());
    conditions.extend(keys.map(|keys| Kind::Keys(keys).into()));
    if !conditions.is_empty() {
        conditions.iter_mut().for_each(|condition| condition.weight = 0.0);
        conditions.push(root.unwrap_or(Kind::Nothing.into()));
        root = Some(Kind::And(conditions, Proximity::default()).into());
    }
    let Parser { distances, field_count, .. } = parser;
    Ok(Query {
        root: root.unwrap_or(Kind::Nothing.into()),
        nearest,
        distances,
        field_count,
        has_equal_terms: false,
    })
}

impl<'a> Parser<'a> {
    fn expression(&mut self, inherited: Inherited) -> Parsed {
        match self.options.dialect {
            1 => self.intersection(inherited, |this, it| this.union(it, Self::unary)),
            _ => self.union(inherited, |this, it| this.intersection(it, Self::unary)),
        }
    }

    fn union(
        &mut self,
        inherited: Inherited,
        operand: fn(&mut Self, Inherited) -> Parsed,
    ) -> Parsed {
        let mut operands = Vec::from_iter(operand(self, inherited)?);
        while self.scanner.eat("|") {
            operands.extend(operand(self, inherited)?);
        }
        Ok(if operands.len() > 1 { Some(Kind::Or(operands).into()) } else { operands.pop() })
    }

    fn intersection(
        &mut self,
        inherited: Inherited,
        operand: fn(&mut Self, Inherited) -> Parsed,
    ) -> Parsed {
        let mut operands = Vec::from_iter(operand(self, inherited)?);
        while !matches!(self.scanner.peek(), None | Some(b')' | b'|' | b'=')) {
            operands.extend(operand(self, inherited)?);
        }
        Ok(self.all_of(operands))
    }

    fn all_of(&self, mut operands: Vec<Node>) -> Option<Node> {
        let QueryOptions { slop, is_in_order, .. } = *self.options;
        let proximity = Proximity { slop, is_in_order, is_phrase: false };
        if operands.len() > 1 {
            Some(Kind::And(operands, proximity).into())
        } else {
            operands.pop()
        }
    }

    fn unary(&mut self, inherited: Inherited) -> Parsed {
        self.depth += 1;
        self.add_bytes(NODE_BYTES)?;
        if self.depth > DEPTH_MAX {
            return Err(invalid!("The query is nested deeper than {DEPTH_MAX} levels"));
        }
        let operand = if self.options.dialect == 1 { Self::expression } else { Self::unary };
        let literal = Inherited { is_stemmed: false, ..inherited };
        let mut node = match self.scanner.peek() {
            Some(b'-') if !self.scanner.starts_with_number() && self.scanner.eat("-") => {
                operand(self, literal)?.map(|it| Kind::Not(it.into()).into())
            }
            _ if self.scanner.eat("~") => {
                operand(self, inherited)?.map(|it| Kind::Optional(it.into()).into())
            }
            _ if self.scanner.eat("(") => {
                let inner = self.expression(inherited)?;
                self.scanner.expect(")").map(|()| inner)?
            }
            _ if self.scanner.eat("@") => self.field_expression(inherited)?,
            _ => self.primary(inherited)?,
        };
        self.attributes(node.as_mut())?;
        self.depth -= 1;
        Ok(node)
    }

    /// Parses what follows `@`.
    fn field_expression(&mut self, inherited: Inherited) -> Parsed {
        if inherited.has_field && self.options.dialect > 1 {
            return Err(self.scanner.error());
        }
        let mut names = vec![self.field_name()?];
        if let Some(comparison) = self.comparison(&names[0])? {
            return Ok(Some(comparison));
        }
        while self.scanner.eat("|") {
            self.scanner.peek();
            names.push(self.field_name()?);
        }
        self.scanner.expect(":")?;
        match &names[..] {
            [name] if self.scanner.eat("{") => return self.tags(name).map(Some),
            [name] if self.scanner.eat("[") => return self.range(name).map(|it| Some(it.into())),
            _ => {}
        }
        let fields = self.text_fields(|field| names.iter().any(|name| *name.0 == *field.name));
        let inherited = Inherited { fields, has_field: true, ..inherited };
        let operand = match self.options.dialect {
            1 => self.union(inherited, Self::unary)?,
            _ => self.unary(inherited)?,
        };
        names.iter().try_for_each(|name| self.resolve(name, "TEXT").map(drop))?;
        Ok(operand)
    }

    fn primary(&mut self, inherited: Inherited) -> Parsed {
        let before = self.scanner;
        if self.scanner.eat_keyword("ismissing") && self.scanner.eat("(") && self.scanner.eat("@") {
            return self.missing().map(|kind| Some(kind.into()));
        }
        self.scanner = before;
        let Some(pattern) = self.pattern(true)? else {
            if let Some(quote) = ["\"", "'"].into_iter().find(|it| self.scanner.eat(it)) {
                return self.phrase(inherited, quote.as_bytes()[0]);
            }
            // In dialect 1, `*` must be the whole query.
            let is_allowed = self.options.dialect > 1 || self.depth == 1;
            let is_all = is_allowed && !inherited.has_field && self.scanner.eat("*");
            return is_all.then(|| Some(Kind::All.into())).ok_or_else(|| self.scanner.error());
        };
        let Pattern::Exact(word) = pattern else {
            return Ok(Some(self.terms(inherited, pattern)));
        };
        let mut words = Vec::from_iter(self.word(inherited, word)?);
        while self.options.dialect == 1 {
            let before = self.scanner;
            let Ok(Some(Pattern::Exact(word))) = self.pattern(true) else {
                self.scanner = before;
                break;
            };
            words.extend(self.word(inherited, word)?);
        }
        Ok(self.all_of(words))
    }

    /// Parses what follows the opening quote.
    fn phrase(&mut self, inherited: Inherited, quote: u8) -> Parsed {
        let quoted = self.scanner.until(quote)?;
        if quoted.is_empty() {
            let fields = inherited.fields & self.text_fields(|field| field.indexes_empty);
            if fields == 0 {
                return Err(empty_string_error());
            }
            return Ok(Some(
                self.terms(Inherited { fields, ..inherited }, Pattern::Exact(Vec::new())),
            ));
        }
        self.adjacent_words(inherited, quoted)
    }

    fn adjacent_words(&mut self, inherited: Inherited, text: &[u8]) -> Parsed {
        self.add_bytes(text::spans(text, self.language()).count() * NODE_BYTES)?;
        let literal = Inherited { is_stemmed: false, ..inherited };
        let words =
            text::words(text, self.language()).map(|word| self.forms(literal, word.into_owned()));
        let mut words: Vec<Node> = words.filter_map(Result::transpose).collect::<Result<_, _>>()?;
        let adjacent = Proximity { slop: Some(0), is_in_order: true, is_phrase: true };
        Ok(if words.len() > 1 { Some(Kind::And(words, adjacent).into()) } else { words.pop() })
    }

    fn word(&mut self, inherited: Inherited, word: Vec<u8>) -> Parsed {
        match self.language() == Language::CHINESE && !word.is_ascii() {
            true => self.adjacent_words(inherited, &word),
            false => self.forms(inherited, word),
        }
    }

    /// Returns the union of a word, its synonyms, and the words with its stem or its sound.
    fn forms(&mut self, inherited: Inherited, word: Vec<u8>) -> Parsed {
        if !self.options.keeps_stop_words && self.definition.is_stop_word(&word) {
            return Ok(None);
        } else if !inherited.is_stemmed {
            return Ok(Some(self.terms(inherited, Pattern::Exact(word))));
        }
        let stem = self.language().stem(&word);
        let stem_term = text::stem_term(stem.as_ref().unwrap_or(&word));
        let is_phonetic = inherited.fields & self.phonetic_fields != 0;
        let sound = is_phonetic.then(|| text::phonetic_term(&word)).flatten();
        let mut synonyms = Vec::new();
        for synonym in self.definition.synonyms.of(&word).filter(|it| Some(*it) != stem.as_deref())
        {
            self.add_bytes(NODE_BYTES + synonym.len())?;
            synonyms.push(synonym.to_vec());
        }
        let forms = [word].into_iter().chain(sound).chain([stem_term]).chain(stem).chain(synonyms);
        Ok(Some(
            Kind::Or(forms.map(|it| self.terms(inherited, Pattern::Exact(it))).collect()).into(),
        ))
    }

    fn language(&self) -> Language {
        self.options.language.unwrap_or(self.definition.language)
    }

    fn terms(&mut self, Inherited { fields, .. }: Inherited, pattern: Pattern) -> Node {
        let is_searched = |field: &Field| field_bit(field) & fields != 0;
        let last = self.definition.fields.iter().rposition(is_searched);
        self.field_count = self.field_count.max(last.map_or(0, |index| index + 1));
        let is_all = fields.count_ones() as usize == self.definition.weights.len();
        Kind::Terms(Scope::Text(if is_all { u128::MAX } else { fields }), pattern).into()
    }

    /// Parses a word or a parameter with its wildcards, or a quoted text that has some. Returns `None` if
    /// none of these is next.
    pub(super) fn pattern(&mut self, folds_case: bool) -> Result<Option<Pattern>, Error> {
        self.add_bytes(NODE_BYTES)?;
        let fold = |text: Cow<'_, [u8]>| Vec::from(if folds_case { lowercase(text) } else { text });
        if self.options.dialect > 1 && self.scanner.eat("w'") {
            let text = self.scanner.until(b'\'')?;
            let text = text.strip_prefix(b"$").map_or(Ok(text), |name| self.parameter(name))?;
            return Ok(Some(Pattern::wildcard(&fold(text.into()))));
        }
        let before = self.scanner;
        let edits = (0..3).take_while(|_| self.scanner.eat("%")).count();
        let has_start = !(edits == 0 && self.scanner.eat("*"));
        let word = match self.scanner.rest() {
            _ if self.scanner.eat_adjacent("\"") => {
                let text = self.scanner.until(b'"')?;
                let has_wildcard = edits > 0 || !has_start || self.scanner.rest().starts_with(b"*");
                (has_wildcard && !text.is_empty()).then_some(text)
            }
            [next, ..] if has_start || *next == b'$' || text::is_word_byte(*next) => {
                self.value()?
            }
            _ => None,
        };
        let Some(word) = word.map(|word| fold(unescape(word))) else {
            self.scanner = before;
            return Ok(None);
        };
        if edits > 0 {
            (0..edits).try_for_each(|_| self.scanner.expect("%"))?;
            return Pattern::fuzzy(word, edits).map(Some);
        }
        Ok(Some(match (has_start, !self.scanner.eat_adjacent("*")) {
            (true, true) => Pattern::Exact(word),
            (true, false) => Pattern::Prefix(word),
            (false, true) => Pattern::Suffix(word),
            (false, false) => Pattern::Infix(word),
        }))
    }

    /// Returns the next word or number, or the value of the next parameter.
    pub(super) fn value(&mut self) -> Result<Option<&'a [u8]>, Error> {
        if self.options.dialect == 1 || !self.scanner.eat("$") {
            return Ok(self.scanner.word());
        }
        let name = self.scanner.adjacent_word()?;
        self.parameter(name).map(Some)
    }

    pub(super) fn parameter(&mut self, name: &[u8]) -> Result<&'a [u8], Error> {
        let found = self.options.parameters.iter().find(|parameter| parameter.0 == name);
        let value = found.ok_or_else(|| invalid!("No such parameter `{}`", shown(name)))?.1;
        // The search for the name counts too.
        self.add_bytes(value.len() + self.options.parameters.len() / 64).map(|()| value)
    }

    fn add_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        match self.bytes {
            ..=QUERY_BYTES_MAX => Ok(()),
            _ => Err(invalid!("The query is too long, or has too many terms")),
        }
    }

    /// Applies `=> { $name: value; ... }`, if that is next.
    fn attributes(&mut self, mut node: Option<&mut Node>) -> Result<(), Error> {
        while let Some(attributes) = self.attribute_list()? {
            for (name, value) in attributes {
                node.as_deref_mut().map_or(Ok(()), |it| self.set_attribute(it, name, value))?;
            }
        }
        Ok(())
    }

    #[expect(clippy::type_complexity, reason = "a list of names and values")]
    pub(super) fn attribute_list(&mut self) -> Result<Option<Vec<(&'a [u8], &'a [u8])>>, Error> {
        let (before, mut attributes) = (self.scanner, Vec::new());
        if !(self.scanner.eat("=>") && self.scanner.eat("{")) {
            self.scanner = before;
            return Ok(None);
        }
        while self.scanner.eat("$") {
            let name = self.scanner.adjacent_word()?;
            self.scanner.expect(":")?;
            attributes.push((name, self.value()?.ok_or_else(|| self.scanner.error())?));
            if !self.scanner.eat(";") {
                break;
            }
        }
        self.scanner.expect("}").map(|()| Some(attributes))
    }

    fn set_attribute(&mut self, node: &mut Node, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let invalid = || invalid!("Invalid value ({}) for `{}`", shown(value), shown(name));
        let booleans = [("true", true), ("1", true), ("false", false), ("0", false)];
        let (number, boolean) = (parse_number(value), crate::words::find(&booleans, value));
        let proximity = match &mut node.kind {
            Kind::And(_, proximity) => proximity,
            _ => &mut Proximity::default(),
        };
        match &name.to_ascii_lowercase()[..] {
            b"weight" => node.weight = number.filter(|it| *it >= 0.0).ok_or_else(invalid)?,
            b"slop" => {
                let slop =
                    number.filter(|it| *it >= -1.0 && it.fract() == 0.0).ok_or_else(invalid)?;
                proximity.slop = (slop >= 0.0).then_some(slop as u32);
            }
            b"inorder" => proximity.is_in_order = boolean.ok_or_else(invalid)?,
            b"phonetic" if !boolean.ok_or_else(invalid)? => remove_sounds(node),
            b"phonetic" if self.phonetic_fields != 0 => {}
            b"phonetic" => return Err(invalid!("field does not support phonetics")),
            _ => match node.kind {
                Kind::Within(distance) => self.set_vector_option(distance, name, value)?,
                _ => return Err(invalid!("Invalid attribute {}", shown(name))),
            },
        }
        Ok(())
    }

    /// Returns the name of a field, and the place for an error about it.
    pub(super) fn field_name(&mut self) -> Result<FieldName<'a>, Error> {
        let place = self.scanner;
        Ok((unescape(self.scanner.adjacent_word()?), place))
    }

    /// Returns the position of a field of the type `kind`, or `None` if it matches nothing.
    pub(super) fn resolve(
        &mut self,
        (name, place): &FieldName<'_>,
        kind: &str,
    ) -> Result<Option<usize>, Error> {
        match self.definition.field(name) {
            Some((index, field)) if kind.is_empty() || field.kind.name() == kind => {
                self.field_count = self.field_count.max(index + 1);
                Ok(field.is_indexed.then_some(index))
            }
            _ if self.options.dialect == 1 && kind != "VECTOR" => Ok(None),
            Some(_) => Err(place.error_with(&format!("Expected a {kind} field"))),
            None => Err(place.error_with("Unknown field")),
        }
    }

    /// Returns the bits of the searched text fields for which `is_wanted` returns `true`.
    fn text_fields(&self, is_wanted: impl Fn(&Field) -> bool) -> u128 {
        let is_searched =
            |it: &Field| self.options.fields.is_none_or(|all| all.contains(&&*it.name));
        let fields = self.definition.fields.iter().filter(|it| is_wanted(it) && is_searched(it));
        fields.fold(0, |bits, field| bits | field_bit(field))
    }
}

pub(super) type FieldName<'a> = (Cow<'a, [u8]>, Scanner<'a>);

pub(super) fn field_bit(field: &Field) -> u128 {
    if let FieldKind::Text { ordinal, .. } = field.kind { 1 << ordinal } else { 0 }
}

pub(super) fn empty_string_error() -> Error {
    invalid!("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
}

/// Removes the phonetic codes from the words of a node.
fn remove_sounds(node: &mut Node) {
    if let Kind::Or(forms) = &mut node.kind {
        forms.retain(|form| {
            !matches!(&form.kind, Kind::Terms(Scope::Text(_), Pattern::Exact(it)) if it.first() == Some(&PHONETIC_MARK))
        });
    }
    node.operands_mut().iter_mut().for_each(remove_sounds);
}
