//! Parses the conditions on tags, numbers, points and vectors.

use std::borrow::Cow;

use super::parse::{FieldName, Parser, empty_string_error};
use super::pattern::Pattern;
use super::scanner::Scanner;
use super::{Distance, Kind, Node, Scope};
use crate::error::{invalid, shown};
use crate::geo::{Point, UNITS};
use crate::shape::{RELATIONS, Shape, VERTICES_MAX};
use crate::text::{lowercase, unescape};
use crate::value::parse_number;
use crate::{Error, FieldKind, words};

/// The most vectors in one query.
const DISTANCES_MAX: usize = 64;

/// An item between brackets.
struct Item<'a> {
    text: &'a [u8],
    is_exclusive: bool,
    /// A minus sign precedes a parameter.
    is_negated: bool,
}

impl<'a> Item<'a> {
    fn new(text: &'a [u8]) -> Self {
        let rest = text.strip_prefix(b"(");
        Self { text: rest.unwrap_or(text), is_exclusive: rest.is_some(), is_negated: false }
    }

    fn number(&self) -> Result<f64, Error> {
        let number = parse_number(self.text).map(|it| if self.is_negated { -it } else { it });
        number.ok_or_else(|| invalid!("Syntax error: expected a number near {}", shown(self.text)))
    }
}

impl<'a> Parser<'a> {
    /// Parses what follows `@name:{`.
    pub(super) fn tags(&mut self, name: &FieldName<'_>) -> Result<Node, Error> {
        let index = self.resolve(name, "TAG")?;
        let field = index.map(|index| &self.definition.fields[index]);
        let keeps_case =
            matches!(field.map(|it| it.kind), Some(FieldKind::Tag { is_case_sensitive: true, .. }));
        let mut tags = Vec::new();
        loop {
            let pattern = self.tag(!keeps_case)?;
            if matches!(&pattern, Pattern::Exact(tag) if tag.is_empty())
                && field.is_some_and(|field| !field.indexes_empty)
            {
                return Err(empty_string_error());
            }
            tags.extend(index.map(|index| Node::from(Kind::Terms(Scope::Tag(index), pattern))));
            if !self.scanner.eat("|") {
                break;
            }
        }
        self.scanner.expect("}")?;
        Ok(if tags.len() == 1 { tags.remove(0) } else { Kind::Or(tags).into() })
    }

    fn tag(&mut self, folds_case: bool) -> Result<Pattern, Error> {
        self.scanner.skip_spaces();
        if self.scanner.rest().starts_with(b"\"")
            && let Some(pattern) = self.pattern(folds_case)?
        {
            return Ok(pattern);
        }
        if let Some(quote) = ["\"", "'"].into_iter().find(|it| self.scanner.eat_adjacent(it)) {
            let tag = unescape(self.scanner.until(quote.as_bytes()[0])?);
            return Ok(Pattern::Exact(if folds_case { lowercase(tag) } else { tag }.into()));
        }
        let mut pattern = self.pattern(folds_case)?.ok_or_else(|| self.scanner.error())?;
        // Several words form one tag, with one space between them.
        while let Pattern::Exact(tag) = &mut pattern
            && let Some(next) = self.pattern(folds_case)?
        {
            let (Pattern::Exact(word) | Pattern::Prefix(word)) = &next else {
                return Err(self.scanner.error());
            };
            tag.push(b' ');
            tag.extend_from_slice(word);
            if matches!(next, Pattern::Prefix(_)) {
                return Ok(Pattern::Prefix(std::mem::take(tag)));
            }
        }
        Ok(pattern)
    }

    /// Parses what follows `ismissing(@`.
    pub(super) fn missing(&mut self) -> Result<Kind, Error> {
        let name = self.field_name()?;
        self.scanner.expect(")")?;
        self.resolve(&name, "")?;
        match self.definition.field(&name.0) {
            Some((index, field)) if field.indexes_missing => Ok(Kind::Missing(index)),
            _ => Err(invalid!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(&name.0)
            )),
        }
    }

    /// Parses an operator such as `>=` and its operand, if they are next.
    pub(super) fn comparison(&mut self, name: &FieldName<'_>) -> Result<Option<Node>, Error> {
        self.scanner.skip_spaces();
        let mut operators = ["==", "!=", ">=", "<=", ">", "<"].into_iter();
        let Some(operator) = operators.find(|it| self.scanner.eat_adjacent(it)) else {
            return Ok(None);
        };
        // The operand would skip these like separators.
        if let [b'<' | b'>' | b'=' | b'!', ..] = self.scanner.rest().trim_ascii_start() {
            return Err(self.scanner.error());
        }
        let bound = Item { is_exclusive: operator.len() == 1, ..self.item()? };
        let range = match operator {
            "==" | "!=" => self.numeric_range(name, &bound, &bound),
            ">=" | ">" => self.numeric_range(name, &bound, &Item::new(b"inf")),
            _ => self.numeric_range(name, &Item::new(b"-inf"), &bound),
        };
        let range = Node::from(range?);
        Ok(Some(if operator == "!=" { Kind::Not(range.into()).into() } else { range }))
    }

    /// Parses what follows `@name:[`.
    pub(super) fn range(&mut self, name: &FieldName<'_>) -> Result<Kind, Error> {
        let before = self.scanner;
        if self.scanner.eat_keyword("VECTOR_RANGE") {
            let radius = self.item()?.number()?;
            if radius < 0.0 {
                return Err(invalid!(
                    "Error parsing vector similarity query: negative radius ({radius}) given in a \
                     range query"
                ));
            }
            let distance = self.add_distance(name, radius)?;
            return self.scanner.expect("]").map(|()| Kind::Within(distance));
        }
        if let Some((_, relation)) = RELATIONS.into_iter().find(|it| self.scanner.eat_keyword(it.0))
        {
            let (field, text) = (self.resolve(name, "GEOSHAPE")?, self.vector_or_shape()?);
            self.scanner.expect("]")?;
            let Some(field) = field else { return Ok(Kind::Nothing) };
            let is_spherical =
                self.definition.fields[field].kind == FieldKind::Shape { is_spherical: true };
            let shape = Shape::parse(text, is_spherical)
                .map_err(|it| invalid!("Error querying geoshape index: {it}"))?;
            self.vertex_count += shape.vertex_count();
            // The parser may have added a vertex to each ring.
            if self.vertex_count > 2 * VERTICES_MAX {
                return Err(invalid!("A query is limited to {} vertices", 2 * VERTICES_MAX));
            }
            return Ok(Kind::Shape(field, relation, shape.into()));
        }
        self.scanner = before;
        let mut items = vec![self.item()?];
        while items.len() < 4 && self.scanner.rest().trim_ascii_start().first() != Some(&b']') {
            items.push(self.item()?);
        }
        self.scanner.expect("]")?;
        self.condition(name, &items)
    }

    /// Converts an item of [`QueryOptions::filters`](super::QueryOptions::filters).
    pub(super) fn filter(&mut self, words: &[&[u8]]) -> Result<Kind, Error> {
        let name = (Cow::Borrowed(words[0]), Scanner::new(words[0], false));
        self.condition(&name, &words[1..].iter().map(|it| Item::new(it)).collect::<Vec<_>>())
    }

    fn condition(&mut self, name: &FieldName<'_>, items: &[Item<'_>]) -> Result<Kind, Error> {
        match items {
            [only] if !only.is_exclusive => self.numeric_range(name, only, only),
            [min, max] => self.numeric_range(name, min, max),
            [longitude, latitude, radius, unit] => {
                let unit = words::find(&UNITS, unit.text);
                let unit_m = unit.ok_or_else(|| invalid!("Invalid GeoFilter unit"))?;
                let center = Point::new(longitude.number()?, latitude.number()?);
                let center = center.ok_or_else(|| invalid!("Invalid GeoFilter lat/lon"))?;
                let radius_m = Some(radius.number()? * unit_m).filter(|it| *it > 0.0);
                let radius_m = radius_m.ok_or_else(|| invalid!("Invalid GeoFilter radius"))?;
                let field = self.resolve(name, "GEO")?;
                Ok(field.map_or(Kind::Nothing, |field| Kind::Circle { field, center, radius_m }))
            }
            _ => Err(self.scanner.error()),
        }
    }

    fn numeric_range(
        &mut self,
        name: &FieldName<'_>,
        lower: &Item<'_>,
        upper: &Item<'_>,
    ) -> Result<Kind, Error> {
        let (min, max) = (lower.number()?, upper.number()?);
        let is_empty = lower.is_exclusive && min == f64::INFINITY
            || upper.is_exclusive && max == f64::NEG_INFINITY;
        let min = if lower.is_exclusive { min.next_up() } else { min };
        let max = if upper.is_exclusive { max.next_down() } else { max };
        let field = self.resolve(name, "NUMERIC")?.filter(|_| !is_empty);
        Ok(field.map_or(Kind::Nothing, |field| Kind::Range { field, min, max }))
    }

    fn item(&mut self) -> Result<Item<'a>, Error> {
        self.scanner.peek();
        let is_exclusive = self.scanner.eat("(");
        self.scanner.peek();
        let is_negated = !self.scanner.starts_with_number() && self.scanner.eat("-");
        let item = Item::new(self.value()?.ok_or_else(|| self.scanner.error())?);
        // In `1..3`, the second number is not `.3`.
        if !self.scanner.eat_adjacent("..") && !self.scanner.starts_with_number() {
            self.scanner.eat_adjacent(".");
        }
        Ok(Item { is_exclusive: is_exclusive || item.is_exclusive, is_negated, ..item })
    }

    /// Parses `[KNN count @field $vector option ...]` with its attributes. Returns the count and
    /// the index of the distance.
    pub(super) fn nearest_neighbors(&mut self) -> Result<(usize, usize), Error> {
        if !(self.options.dialect > 1 && self.scanner.eat("[") && self.scanner.eat_keyword("KNN")) {
            return Err(self.scanner.error());
        }
        let count = self.value()?.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let count = count.ok_or_else(|| self.scanner.error())?;
        self.scanner.expect("@")?;
        let name = self.field_name()?;
        let distance = self.add_distance(&name, f64::INFINITY)?;
        while !self.scanner.eat("]") {
            let option = self.scanner.word().ok_or_else(|| self.scanner.error())?;
            let value = self.value()?.ok_or_else(|| self.scanner.error())?;
            self.set_vector_option(distance, option, value)?;
        }
        for (option, value) in self.attribute_list()?.unwrap_or_default() {
            self.set_vector_option(distance, option, value)?;
        }
        if self.distances[distance].name.is_none() {
            self.name_distance(distance, &[b"__", &*name.0, b"_score"].concat())?;
        }
        Ok((count, distance))
    }

    /// Parses the parameter with the vector, and returns the index of the new distance.
    fn add_distance(&mut self, name: &FieldName<'_>, radius: f64) -> Result<usize, Error> {
        let field = self.resolve(name, "VECTOR")?.expect("a vector field is indexed");
        let FieldKind::Vector(options) = self.definition.fields[field].kind else {
            unreachable!("the type has been checked")
        };
        if self.distances.len() == DISTANCES_MAX {
            return Err(invalid!("A query is limited to {DISTANCES_MAX} vectors"));
        }
        let distance = Distance::new(field, options, self.vector_or_shape()?)?;
        self.distances.push(Distance { radius, ..distance });
        Ok(self.distances.len() - 1)
    }

    /// Returns the value of the next parameter.
    fn vector_or_shape(&mut self) -> Result<&'a [u8], Error> {
        self.scanner.expect("$")?;
        let parameter = self.scanner.adjacent_word()?;
        self.parameter(parameter)
    }

    pub(super) fn set_vector_option(
        &mut self,
        distance: usize,
        option: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        let value = &*unescape(value);
        match &option.to_ascii_lowercase()[..] {
            b"as" | b"yield_distance_as" => self.name_distance(distance, value),
            option => self.distances[distance].set_option(option, value),
        }
    }

    fn name_distance(&mut self, distance: usize, name: &[u8]) -> Result<(), Error> {
        if self.definition.field(name).is_some() {
            return Err(invalid!("Property `{}` already exists in schema", shown(name)));
        } else if self.distances[distance].name.is_some()
            || self.distances.iter().any(|it| it.name.as_deref() == Some(name))
        {
            return Err(invalid!("Property `{}` specified more than once", shown(name)));
        }
        self.distances[distance].name = Some(name.into());
        Ok(())
    }
}
