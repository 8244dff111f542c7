//! Parses the arguments of label queries.

use tsubame_base::protocol::Args;
use tsubame_timeseries::{Aggregator, Filter, Query};

use super::options::after;
use super::query_args::parse_query;
use super::{error, wrong_arity};
use crate::commands::{CommandError, CommandSpec};

/// The command of a label query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    QueryIndex,
    QueryLabels,
    Get,
    Range { is_reverse: bool },
}

pub(super) struct LabelQuery<'a> {
    pub(super) kind: Kind,
    pub(super) filter: Filter<'a>,
    /// The query for each series of a [`Kind::Range`].
    pub(super) query: Option<Query>,
    pub(super) has_latest: bool,
    /// `EXCLUDEEMPTY`: omit the series that have no result.
    pub(super) excludes_empty: bool,
    /// A [`Kind::QueryLabels`] lists the names of all labels, or the values of the selected one.
    pub(super) labels: ShownLabels<'a>,
    /// `GROUPBY label REDUCE reducer`
    pub(super) grouping: Option<(&'a [u8], Aggregator)>,
}

pub(super) enum ShownLabels<'a> {
    None,
    All,
    Selected(Args<'a>),
}

/// The names of `SELECTED_LABELS` are repeated for every series in the reply.
const SELECTED_BYTES_MAX: u64 = 4096;

/// The keywords that end the list of `SELECTED_LABELS`.
const KEYWORDS: [&str; 8] = [
    "withlabels",
    "aggregation",
    "align",
    "count",
    "latest",
    "filter_by_ts",
    "filter_by_value",
    "excludeempty",
];

impl<'a> LabelQuery<'a> {
    /// Parses the arguments that follow the name of the command.
    pub(super) fn parse(
        spec: &CommandSpec,
        kind: Kind,
        args: &Args<'a>,
    ) -> Result<Self, CommandError> {
        if kind == Kind::QueryLabels {
            return Self::parse_query_labels(spec, args);
        }
        let is_range = matches!(kind, Kind::Range { .. });
        let (options, mut filters) = match after(args, "filter") {
            _ if kind == Kind::QueryIndex => (args.first(0), args.from(0)),
            Some(filters) => (args.first(args.len() - filters.len() - 1), filters),
            None if is_range => return Err(error("missing FILTER argument")),
            None => return Err(wrong_arity(spec)),
        };
        let (mut query, mut grouping) = (None, None);
        if let Kind::Range { is_reverse } = kind {
            if options.len() < 2 {
                return Err(error("wrong fromTimestamp"));
            }
            query = Some(parse_query(spec, &options, is_reverse)?);
            if after(&options, "groupby").is_some() {
                return Err(error("GROUPBY should always come after filter"));
            }
            if let Some(group) = after(&filters, "groupby") {
                filters = filters.first(filters.len() - group.len() - 1);
                grouping = Some(parse_grouping(spec, &group)?);
                if query.as_ref().is_some_and(|query| query.width() > 1) {
                    return Err(error(
                        "GROUPBY is not allowed when multiple aggregators are specified",
                    ));
                }
            }
            if filters.is_empty() {
                return Err(error("missing labels for filter argument"));
            }
        }
        let labels = parse_shown_labels(&options)?;
        // Clients send this option before or after the filters.
        let is_option = |arg: &[u8]| is_range && arg.eq_ignore_ascii_case(b"excludeempty");
        let excludes_empty = options.iter().chain(filters.iter()).any(is_option);
        if excludes_empty && grouping.is_some() {
            return Err(error("EXCLUDEEMPTY is not allowed with GROUPBY"));
        }
        let filter = Filter::parse(filters.iter().filter(|arg| !is_option(arg))).map_err(error)?;
        let has_latest = after(&options, "latest").is_some();
        Ok(Self { kind, filter, query, has_latest, excludes_empty, labels, grouping })
    }

    /// Parses `<LABELS | VALUES label> [FILTER filter ...]`.
    fn parse_query_labels(spec: &CommandSpec, args: &Args<'a>) -> Result<Self, CommandError> {
        let (labels, rest) = if args.is(0, "labels") {
            (ShownLabels::All, args.from(1))
        } else if !args.is(0, "values") {
            return Err(error("unknown subtype, must be one of LABELS|VALUES"));
        } else if args.len() < 2 {
            return Err(wrong_arity(spec));
        } else {
            (ShownLabels::Selected(args.first(2).from(1)), args.from(2))
        };
        let filter = match rest.len() {
            0 => Filter::default(),
            _ if !rest.is(0, "filter") => return Err(error("unknown argument, expected FILTER")),
            1 => return Err(error("FILTER given with no filter expressions")),
            _ => Filter::parse(rest.iter().skip(1)).map_err(error)?,
        };
        Ok(Self {
            kind: Kind::QueryLabels,
            filter,
            query: None,
            has_latest: false,
            excludes_empty: false,
            labels,
            grouping: None,
        })
    }
}

fn parse_grouping<'a>(
    spec: &CommandSpec,
    args: &Args<'a>,
) -> Result<(&'a [u8], Aggregator), CommandError> {
    if args.len() != 3 || !args.is(1, "reduce") {
        return Err(wrong_arity(spec));
    }
    match Aggregator::from_name(args.at(2)) {
        None | Some(Aggregator::First | Aggregator::Last | Aggregator::Twa) => {
            Err(error("Invalid reducer type"))
        }
        Some(reducer) => Ok((args.at(0), reducer)),
    }
}

fn parse_shown_labels<'a>(options: &Args<'a>) -> Result<ShownLabels<'a>, CommandError> {
    let has_all = after(options, "withlabels").is_some();
    let Some(names) = after(options, "selected_labels") else {
        return Ok(if has_all { ShownLabels::All } else { ShownLabels::None });
    };
    let is_keyword = |at: &usize| KEYWORDS.iter().any(|keyword| names.is(*at, keyword));
    match (0..names.len()).find(is_keyword).unwrap_or(names.len()) {
        0 => Err(error("SELECT_LABELS should have at least 1 parameter")),
        _ if has_all => Err(error("cannot accept WITHLABELS and SELECT_LABELS together")),
        len if names.first(len).wire_bytes() > SELECTED_BYTES_MAX => {
            Err(error(format_args!("SELECTED_LABELS is limited to {SELECTED_BYTES_MAX} bytes")))
        }
        len => Ok(ShownLabels::Selected(names.first(len))),
    }
}
