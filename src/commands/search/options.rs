//! The options that FT.SEARCH and FT.AGGREGATE share.

use std::sync::atomic::Ordering;

use tsubame_base::CompactSort;
use tsubame_search::{Language, PROPERTIES_MAX, Query, QueryOptions, Scorer, Words};

use super::attempt::Attempt;
use super::error;
use super::reply::Format;
use super::shards::Role;
use crate::commands::CommandError;
use crate::server::search::Index;

#[derive(Default)]
pub(super) struct CommonOptions<'a> {
    pub query: QueryOptions<'a>,
    pub scorer: Scorer,
    pub format: Format,
    /// Asks for every match of a JSONPath.
    pub has_all_matches: bool,
    pub timeout_ms: Option<u64>,
}

impl<'a> CommonOptions<'a> {
    /// Parses the next option. Fails if it is not one of the shared ones. `total` is the number of
    /// all words after the query.
    pub(super) fn parse(
        &mut self,
        words: &mut Words<'a>,
        total: usize,
    ) -> Result<(), CommandError> {
        let query = &mut self.query;
        if words.eat("DIALECT") {
            let dialect = words.integer("DIALECT").ok().filter(|it| (1..=4).contains(it));
            let invalid = || error("DIALECT requires a non negative integer >=1 and <= 4");
            query.dialect = dialect.ok_or_else(invalid)? as u8;
        } else if words.eat("PARAMS") {
            if !query.parameters.is_empty() {
                return Err(error(
                    "Multiple PARAMS are not allowed. Parameters can be defined only once",
                ));
            }
            query.parameters = parse_parameters(words.counted("PARAMS")?)?;
        } else if words.eat("VERBATIM") {
            query.is_verbatim = true;
        } else if words.eat("NOSTOPWORDS") {
            query.keeps_stop_words = true;
        } else if words.eat("INORDER") {
            query.is_in_order = true;
        } else if words.eat("SLOP") {
            let slop = words.number("SLOP")?;
            query.slop = (slop >= 0.0).then_some(slop as u32);
        } else if words.eat("LANGUAGE") {
            let language = Language::parse(words.value("LANGUAGE")?);
            query.language = Some(language.ok_or_else(|| error("No such language"))?);
        } else if words.eat("INFIELDS") {
            query.fields = Some(words.counted("INFIELDS")?.0).filter(|it| !it.is_empty());
        } else if words.eat("INKEYS") {
            query.keys = Some(words.counted("INKEYS")?.0);
        } else if words.eat("SCORER") {
            self.scorer = parse_scorer(words)?;
        } else if words.eat("TIMEOUT") {
            let invalid = |_| error("TIMEOUT requires a non negative integer");
            self.timeout_ms = Some(words.integer("TIMEOUT").map_err(invalid)? as u64);
        } else if words.eat("FORMAT") {
            self.format =
                words.choice("FORMAT", &[("STRING", Format::Text), ("EXPAND", Format::Expand)])?;
        } else if !(words.eat("WITHCOUNT") || words.eat("WITHOUTCOUNT")) {
            // The total is always exact.
            let position = total - words.0.len() + 1;
            return Err(error(format_args!(
                "{} at position {position} for <main>",
                words.unknown()
            )));
        }
        Ok(())
    }

    /// Applies the defaults, and parses the text of the query.
    pub(super) fn finish(
        &mut self,
        attempt: &mut Attempt<'_>,
        index: &Index,
        (text, is_resp3): (&[u8], bool),
    ) -> Result<Query, CommandError> {
        let settings = attempt.settings();
        if self.query.dialect == 0 {
            self.query.dialect = settings.dialect.clamp(1, 4);
        }
        self.query.affix_bytes_min = settings.affix_bytes_min;
        attempt.timeout_ms = self.timeout_ms.or(attempt.timeout_ms);
        self.has_all_matches = self.query.dialect >= 3;
        let is_resp3 = is_resp3 || matches!(attempt.role, Role::Shard(_));
        if self.format == Format::Expand && !(is_resp3 && self.has_all_matches) {
            return Err(error("EXPAND format requires RESP3, and dialect 3 or greater"));
        }
        Ok(Query::parse(&index.definition(), text, &self.query)?)
    }

    /// Counts a query that has succeeded.
    pub(super) fn count_use(&self, index: &Index) {
        index.uses[usize::from(self.query.dialect) - 1].fetch_add(1, Ordering::Relaxed);
    }
}

type Pairs<'a> = Vec<(&'a [u8], &'a [u8])>;

/// Parses what follows `SCORER`.
pub(super) fn parse_scorer(words: &mut Words<'_>) -> Result<Scorer, CommandError> {
    let name = words.value("SCORER")?;
    Scorer::parse(name).ok_or_else(|| error(format_args!("No such scorer {}", name.escape_ascii())))
}

/// Parses the offset and the count of `LIMIT`.
pub(super) fn parse_limit(words: &mut Words<'_>) -> Result<(usize, usize), CommandError> {
    if words.0.len() < 2 {
        return Err(error("LIMIT requires two arguments"));
    }
    match (words.integer("LIMIT"), words.integer("LIMIT")) {
        (Ok(1..), Ok(0)) => Err(error("The `offset` of the LIMIT must be 0 when `num` is 0")),
        (Ok(offset), Ok(count)) => Ok((offset, count)),
        _ => Err(error("LIMIT needs two numeric arguments")),
    }
}

/// Parses `property [AS name] ...`. Of several properties with one name, the first is kept.
pub(super) fn parse_properties<'a>(
    mut words: Words<'a>,
    option: &str,
) -> Result<Pairs<'a>, CommandError> {
    let (mut properties, mut seen) = (Vec::new(), std::collections::HashSet::new());
    while !words.is_empty() {
        let property = without_sigil(words.value(option)?);
        let missing =
            |_| error(format_args!("{option} path AS name - must be accompanied with NAME"));
        let name = if words.eat("AS") { words.value(option).map_err(missing)? } else { property };
        if seen.insert(name) {
            properties.push((property, name));
        }
        if properties.len() > PROPERTIES_MAX {
            return Err(error(format_args!("{option} is limited to {PROPERTIES_MAX} properties")));
        }
    }
    Ok(properties)
}

pub(super) fn without_sigil(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

fn parse_parameters(words: Words<'_>) -> Result<Pairs<'_>, CommandError> {
    let (pairs, []) = words.0.as_chunks() else {
        return Err(error("Parameters must be specified in PARAM VALUE pairs"));
    };
    let mut parameters: Vec<(&[u8], &[u8])> =
        pairs.iter().map(|[name, value]| (*name, *value)).collect();
    parameters.compact_sort_by_key(|parameter| parameter.0);
    match parameters.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => {
            Err(error(format_args!("Duplicate parameter `{}`", pair[0].0.escape_ascii())))
        }
        None => Ok(parameters),
    }
}
