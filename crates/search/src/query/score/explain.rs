//! `EXPLAINSCORE`: shows how the score of a document follows from the parts of its query.

use super::{B, K1, Scorer, Scoring};
use crate::error::shown;
use crate::query::evaluate::{Evaluator, Matched};
use crate::query::{Kind, Query};
use crate::segment::{Bitmap, Doc, Norms, Segment};
use crate::view::Address;
use crate::{Context, Error, Value, View};

/// The parts of deeper nodes are not shown.
const DEPTH_MAX: usize = 64;

impl Query {
    /// Returns the explanation of each match. See [`Hit::explanation`](crate::Hit::explanation).
    pub(crate) fn explain_scores(
        &self,
        view: &View,
        scorer: Scorer,
        matches: impl Iterator<Item = Address>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Value>, Error> {
        let mut scoring = Scoring::new(view, scorer, cx.corpus.clone());
        let ranges = vec![None; self.distances.len()];
        let explain = |address: Address| {
            if self.nearest.is_some() && matches!(self.root.kind, Kind::All) {
                return Ok(Value::text(b"The nearest neighbors among all documents have no score"));
            }
            let evaluator = Evaluator::new(self, view, address.part, &ranges);
            let matched = evaluator.evaluate(&self.root, &Bitmap::from([address.doc]), cx)?;
            scoring.explain(view.segment(address), &matched, address.doc, cx)
        };
        matches.map(explain).collect()
    }
}

impl Scoring<'_> {
    fn explain(
        &mut self,
        segment: &Segment,
        matched: &Matched<'_>,
        doc: Doc,
        cx: &mut Context<'_>,
    ) -> Result<Value, Error> {
        let Norms { length, frequency_max, score } = segment.norms[doc as usize];
        let (sum, words) = self.explain_node(segment, (matched, 0), doc, cx)?;
        let slop = self.distances(segment, matched, &[doc], cx)?.first().copied().unwrap_or(1.0);
        let name = self.scorer.family();
        let start = format!("Final {name} : words {name} {sum:.2} * document score {score:.2}");
        let text = match self.scorer {
            Scorer::Bm25Std => start,
            Scorer::Bm25StdNorm => format!("{start} / best score"),
            Scorer::Bm25StdTanh => format!("{start}, normalized by tanh(score / 4)"),
            Scorer::Bm25 => format!("{start} / slop {slop}"),
            Scorer::TfIdf => format!("{start} / norm {frequency_max} / slop {slop}"),
            Scorer::TfIdfDocNorm => format!("{start} / norm {length} / slop {slop}"),
            Scorer::DisMax => return Ok(words),
            Scorer::DocScore => return item(format!("Document's score is {score:.2}"), None, cx),
            Scorer::Hamming => return item("The query has no payload".to_owned(), None, cx),
        };
        item(text, Some(vec![words]), cx)
    }

    /// Returns the score of a node that matches `doc`, and its explanation.
    fn explain_node(
        &mut self,
        segment: &Segment,
        (matched, depth): (&Matched<'_>, usize),
        doc: Doc,
        cx: &mut Context<'_>,
    ) -> Result<(f64, Value), Error> {
        let (mut sums, weight) = ([0.0], matched.node.weight);
        self.add(segment, matched, 1.0, (&[doc], &mut sums), cx)?;
        let ([score], mut parts) = (sums, Vec::new());
        for operand in matched.operands.iter().filter(|it| it.docs.contains(doc)) {
            parts.push(match depth {
                DEPTH_MAX => item("...".to_owned(), None, cx)?,
                _ => self.explain_node(segment, (operand, depth + 1), doc, cx)?.1,
            });
        }
        let name = self.scorer.family();
        if !parts.is_empty() {
            let text = format!("({score:.2} = Weight {weight:.2} * children {name})");
            return Ok((score, item(text, Some(parts), cx)?));
        }
        let (term, frequency, idf) = match matched.node.kind {
            Kind::Terms(scope, _) if matched.docs.contains(doc) => {
                let terms = scope.terms(segment).expect("the node has matches");
                let (mut found, weights) = (None, &self.view.definition().weights);
                for term in &matched.terms {
                    terms.visit_list(*term, &[doc], |_, posting| {
                        if scope.accepts(posting) {
                            found.get_or_insert((*term, scope.frequency(posting, weights)));
                        }
                    });
                }
                let (term, frequency) =
                    found.map_or((&b""[..], 0.0), |it| (terms.name(it.0), it.1));
                (shown(term), frequency, self.idf(scope, term, cx)?)
            }
            _ if score == 0.0 => {
                return Ok((score, item("Irrelevant token -> score is 0".to_owned(), None, cx)?));
            }
            _ => ("*".to_owned(), 1.0, 1.0),
        };
        let (length, mean) = (segment.norms[doc as usize].length, self.mean_length);
        let formula = match self.scorer {
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => format!(
                "IDF {idf:.2} * (F {frequency:.2} * (k1 {K1} + 1)) / (F {frequency:.2} + k1 {K1} * \
                (1 - b {B} + b {B} * Doc Len {length} / Average Doc Len {mean:.2}))"
            ),
            Scorer::Bm25 => format!(
                "IDF {idf:.2} * F {frequency} / (F {frequency} + k1 {K1} * \
                (1 - b 0.5 + b 0.5 * Average Len {mean:.2}))"
            ),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => format!("TF {frequency} * IDF {idf:.2}"),
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => format!("Frequency {frequency}"),
        };
        let text = format!("{term}: ({score:.2} = Weight {weight:.2} * {formula})");
        Ok((score, item(text, None, cx)?))
    }
}

impl Scorer {
    fn family(self) -> &'static str {
        match self {
            Self::TfIdf | Self::TfIdfDocNorm => "TFIDF",
            Self::DisMax => "DISMAX",
            _ => "BM25",
        }
    }
}

fn item(text: String, parts: Option<Vec<Value>>, cx: &mut Context<'_>) -> Result<Value, Error> {
    let text = Value::text(text.as_bytes());
    cx.charge(100)?;
    cx.retain(3 * size_of::<Value>() + text.bytes())?;
    Ok(match parts {
        Some(parts) => Value::List([text, Value::List(parts.into())].into()),
        None => text,
    })
}
