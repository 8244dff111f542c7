//! Describes a parsed query, with the words that Redis uses for its plans.

use std::borrow::Cow;

use super::parse::field_bit;
use super::pattern::{Pattern, Piece};
use super::{Kind, Node, Proximity, Query, Scope};
use crate::error::invalid;
use crate::shape::RELATIONS;
use crate::text::is_derived;
use crate::{Definition, Error};

const PLAN_BYTES_MAX: usize = 4 << 20;

impl Query {
    /// Returns one line per node. Operands are indented by two spaces.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the lines exceed 4 MiB.
    pub fn explain(&self, definition: &Definition) -> Result<Vec<String>, Error> {
        let mut plan = Plan { query: self, definition, lines: Vec::new(), bytes: 0 };
        match self.nearest {
            None => plan.add(&self.root, 0)?,
            Some((count, distance)) => {
                plan.lines.push("VECTOR {".to_owned());
                plan.add(&self.root, 1)?;
                let field = plan.field(self.distances[distance].field);
                plan.lines.push(format!("}} => {{K={count} nearest vectors in @{field}}}"));
            }
        }
        Ok(plan.lines)
    }

    /// Returns the line of a node without operands.
    pub(super) fn describe(&self, definition: &Definition, leaf: &Kind) -> String {
        Plan { query: self, definition, lines: Vec::new(), bytes: 0 }.leaf(leaf)
    }
}

struct Plan<'a> {
    query: &'a Query,
    definition: &'a Definition,
    lines: Vec<String>,
    bytes: usize,
}

impl<'a> Plan<'a> {
    fn add(&mut self, node: &Node, depth: usize) -> Result<(), Error> {
        let (indent, mut attributes) = ("  ".repeat(depth), String::new());
        if node.weight != 1.0 {
            attributes += &format!(" $weight: {};", node.weight);
        }
        let (label, operands) = match &node.kind {
            Kind::And(all, Proximity { is_phrase: true, .. }) => ("EXACT {", &all[..]),
            Kind::And(all, Proximity { slop, is_in_order, .. }) => {
                attributes.extend(slop.map(|slop| format!(" $slop: {slop};")));
                attributes.extend(is_in_order.then_some(" $inorder: true;"));
                ("INTERSECT {", &all[..])
            }
            Kind::Or(all) => ("UNION {", &all[..]),
            Kind::Not(one) => ("NOT{", std::slice::from_ref(&**one)),
            Kind::Optional(one) => ("OPTIONAL{", std::slice::from_ref(&**one)),
            _ => ("", &[][..]),
        };
        let mut last = "}".to_owned();
        if label.is_empty() {
            last = self.leaf(&node.kind);
        } else {
            self.lines.push(format!("{indent}{label}"));
            operands.iter().try_for_each(|operand| self.add(operand, depth + 1))?;
        }
        if !attributes.is_empty() {
            last += &format!(" => {{{attributes} }}");
        }
        self.bytes += indent.len() + last.len();
        if self.bytes > PLAN_BYTES_MAX {
            return Err(invalid!("The plan is longer than {PLAN_BYTES_MAX} bytes"));
        }
        self.lines.push(indent + &last);
        Ok(())
    }

    fn leaf(&self, kind: &Kind) -> String {
        match kind {
            Kind::All => "<WILDCARD>".to_owned(),
            Kind::Terms(Scope::Tag(field), pattern) => {
                format!("TAG:@{} {{ {} }}", self.field(*field), describe(pattern))
            }
            Kind::Terms(Scope::Text(u128::MAX), pattern) => describe(pattern),
            Kind::Terms(Scope::Text(bits), pattern) => {
                let fields = self.definition.fields.iter().filter(|it| field_bit(it) & bits != 0);
                let names: Vec<_> = fields.map(|it| String::from_utf8_lossy(&it.name)).collect();
                format!("@{}:{}", names.join("|"), describe(pattern))
            }
            Kind::Range { field, min, max } => {
                format!("NUMERIC {{{min:.6} <= @{} <= {max:.6}}}", self.field(*field))
            }
            Kind::Circle { field, center, radius_m } => {
                let (name, longitude, latitude) =
                    (self.field(*field), center.longitude, center.latitude);
                format!("GEO {name}:{{{longitude},{latitude} --> {radius_m} m}}")
            }
            Kind::Within(index) => {
                let distance = &self.query.distances[*index];
                format!("VECTOR {{within {} in @{}}}", distance.radius, self.field(distance.field))
            }
            Kind::Shape(field, relation, _) => {
                format!(
                    "GEOSHAPE{{@{} {}}}",
                    self.field(*field),
                    crate::words::name_of(&RELATIONS, *relation)
                )
            }
            Kind::Missing(field) => format!("ISMISSING{{{}}}", self.field(*field)),
            Kind::Keys(keys) => format!("IDS {{{} keys}}", keys.len()),
            _ => "<empty>".to_owned(),
        }
    }

    fn field(&self, index: usize) -> Cow<'a, str> {
        String::from_utf8_lossy(&self.definition.fields[index].name)
    }
}

fn describe(pattern: &Pattern) -> String {
    let text = String::from_utf8_lossy;
    match pattern {
        Pattern::Exact(word) if word.is_empty() => "\"\"".to_owned(),
        Pattern::Exact(word) if is_derived(word) => format!("{}(expanded)", text(word)),
        Pattern::Exact(word) => text(word).into_owned(),
        Pattern::Prefix(word) => format!("PREFIX{{{}*}}", text(word)),
        Pattern::Suffix(word) => format!("SUFFIX{{*{}}}", text(word)),
        Pattern::Infix(word) => format!("INFIX{{*{}*}}", text(word)),
        Pattern::Fuzzy(fuzzy) => format!("FUZZY{{{}}}", fuzzy.word),
        Pattern::Wildcard(pieces) => {
            let byte = |piece: &Piece| match piece {
                Piece::Byte(byte) => *byte,
                Piece::AnyCharacter => b'?',
                Piece::AnyText => b'*',
            };
            format!(
                "WILDCARD{{{}}}",
                String::from_utf8_lossy(&Vec::from_iter(pieces.iter().map(byte)))
            )
        }
    }
}
