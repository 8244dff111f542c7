//! Measures each node of a query.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::evaluate::Evaluator;
use super::{Kind, Node, Query, Ranges, Scope};
use crate::{Context, Definition, Error, Plan, View, wire};

/// Evaluates each node of a query on its own. The result has the root for each shard.
#[derive(Debug)]
pub struct Profile {
    pub query: Query,
    /// Leaves out the operands of unions.
    pub is_limited: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeProfile {
    /// The name of the iterator in Redis, such as `INTERSECT`.
    pub kind: String,
    /// The condition of a node without operands.
    pub term: Option<String>,
    pub time_ms: f64,
    pub matches: u64,
    #[serde(deserialize_with = "wire::nested")]
    pub operands: Vec<NodeProfile>,
}

impl Plan for Profile {
    type Output = Vec<NodeProfile>;

    fn field_count(&self, _: &Definition) -> usize {
        self.query.field_count()
    }

    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Self::Output, Error> {
        let ranges = self.query.find_ranges(&view, cx)?;
        let (root, started) =
            (self.measure(&self.query.root, (&view, &ranges), cx)?, Instant::now());
        let Some(nearest) = self.query.find_nearest(&view, &ranges, cx)? else {
            return Ok(vec![root]);
        };
        let (kind, matches) = ("VECTOR".to_owned(), nearest.len() as u64);
        Ok(vec![NodeProfile {
            kind,
            term: None,
            time_ms: millis(started),
            matches,
            operands: vec![root],
        }])
    }

    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        self.run(view, cx).map(|roots| wire::encode(&roots))
    }

    fn combine(&mut self, parts: &[&[u8]], _: &mut Context<'_>) -> Result<Self::Output, Error> {
        Ok(wire::decode_all::<Self::Output>(parts)?.concat())
    }
}

impl Profile {
    fn measure(
        &self,
        node: &Node,
        (view, ranges): (&View, &Ranges),
        cx: &mut Context<'_>,
    ) -> Result<NodeProfile, Error> {
        let (started, mut matches) = (Instant::now(), 0);
        for (part, index) in view.parts.iter().zip(0..) {
            let evaluator = Evaluator::new(&self.query, view, index, ranges);
            matches += evaluator.evaluate(node, &part.live, cx)?.docs.len();
        }
        let time_ms = millis(started);
        let term =
            node.operands().is_empty().then(|| self.query.describe(view.definition(), &node.kind));
        cx.retain(size_of::<NodeProfile>() + term.as_ref().map_or(0, String::len))?;
        let is_shown = !(self.is_limited && matches!(node.kind, Kind::Or(_)));
        let operands = node.operands().iter().filter(|_| is_shown);
        let operands =
            operands.map(|it| self.measure(it, (view, ranges), cx)).collect::<Result<_, _>>()?;
        Ok(NodeProfile { kind: kind_name(&node.kind).to_owned(), term, time_ms, matches, operands })
    }
}

fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::All => "WILDCARD",
        Kind::Nothing => "EMPTY",
        Kind::Terms(Scope::Text(_), _) => "TEXT",
        Kind::Terms(Scope::Tag(_), _) => "TAG",
        Kind::Range { .. } => "NUMERIC",
        Kind::Circle { .. } => "GEO",
        Kind::Within(_) => "VECTOR",
        Kind::Shape(..) => "GEO-SHAPE",
        Kind::Missing(_) => "MISSING",
        Kind::Keys(_) => "ID-LIST",
        Kind::And(..) => "INTERSECT",
        Kind::Or(_) => "UNION",
        Kind::Not(_) => "NOT",
        Kind::Optional(_) => "OPTIONAL",
    }
}

fn millis(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1000.0
}
