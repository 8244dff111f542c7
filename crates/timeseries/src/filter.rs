//! Label filters, such as `room=(1,2)` and `unit!=`.

use tsubame_storage::keyspace::Labels;

/// Each expression is tested on every candidate while all workers wait.
const EXPRESSIONS_MAX: usize = 256;

/// Conditions that a series must all satisfy. The default filter matches every series.
#[derive(Debug, Default)]
pub struct Filter<'a> {
    matchers: Vec<Matcher<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("failed parsing labels")]
    Syntax,
    #[error("please provide at least one matcher")]
    NoValue,
    #[error("a filter can have at most {EXPRESSIONS_MAX} expressions")]
    TooLong,
}

/// Tests whether a series has a label.
#[derive(Debug)]
struct Matcher<'a> {
    name: &'a [u8],
    /// In ascending order. `None` stands for any value.
    values: Option<Vec<&'a [u8]>>,
    is_negated: bool,
}

impl<'a> Filter<'a> {
    /// Parses filter expressions. At least one must require a value.
    pub fn parse(expressions: impl Iterator<Item = &'a [u8]>) -> Result<Self, FilterError> {
        let matchers = expressions.map(Matcher::parse).collect::<Result<Vec<_>, _>>()?;
        if matchers.len() > EXPRESSIONS_MAX {
            return Err(FilterError::TooLong);
        }
        let filter = Self { matchers };
        if filter.required().next().is_some() { Ok(filter) } else { Err(FilterError::NoValue) }
    }

    /// Returns the labels that a matching series must have, each with its possible values.
    pub fn required(&self) -> impl Iterator<Item = (&'a [u8], &[&'a [u8]])> {
        let positive = self.matchers.iter().filter(|matcher| !matcher.is_negated);
        positive.filter_map(|matcher| Some((matcher.name, matcher.values.as_deref()?)))
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.matchers.iter().all(|Matcher { name, values, is_negated }| {
            let is_listed =
                |value| values.as_ref().is_none_or(|it| it.binary_search(&value).is_ok());
            labels.iter().any(|label| label.0 == *name && is_listed(label.1)) != *is_negated
        })
    }
}

impl<'a> Matcher<'a> {
    fn parse(text: &'a [u8]) -> Result<Self, FilterError> {
        let at = text.iter().position(|byte| *byte == b'=').ok_or(FilterError::Syntax)?;
        let (name, is_unequal) = match &text[..at] {
            [name @ .., b'!'] => (name, true),
            name => (name, false),
        };
        let mut values = match &text[at + 1..] {
            // `name=` requires that the label is absent, and `name!=` that it is present.
            [] => return Ok(Self { name, values: None, is_negated: !is_unequal }),
            b"()" => Vec::new(),
            [b'(', list @ .., b')'] => list.split(|byte| *byte == b',').collect(),
            [b'(', ..] => return Err(FilterError::Syntax),
            value => vec![value],
        };
        if values.iter().any(|value| value.is_empty()) {
            return Err(FilterError::Syntax);
        }
        values.sort_unstable();
        values.dedup();
        Ok(Self { name, values: Some(values), is_negated: is_unequal })
    }
}
