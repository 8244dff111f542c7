//! Finds the documents near a vector, in a graph or by a scan.

use std::collections::HashSet;

use tsubame_hnsw::{Probe, Vector};

use crate::error::invalid;
use crate::graph::FieldGraph;
use crate::search::TopK;
use crate::segment::Bitmap;
use crate::value::{compare_numbers, parse_number};
use crate::view::Address;
use crate::{Context, Error, Name, VectorOptions, View, words};

/// A search for fewer candidates cannot tell whether the codes of the graph are precise enough.
const EF_MIN: usize = 10;

/// A distance that a query computes.
#[derive(Debug)]
pub(crate) struct Distance {
    /// The property that shows it in results.
    pub name: Option<Name>,
    pub field: usize,
    /// Those of the field, unless the query overrides them.
    pub options: VectorOptions,
    pub target: Vector,
    /// A document has no distance beyond this one.
    pub radius: f64,
    /// The query asks for a scan.
    pub is_exact: bool,
}

/// Documents with their distances, nearest first.
pub(crate) type Neighbors = Vec<(f64, Address)>;

impl Distance {
    pub(crate) fn new(field: usize, options: VectorOptions, blob: &[u8]) -> Result<Self, Error> {
        let target = options.target(blob)?;
        Ok(Self { name: None, field, options, target, radius: f64::INFINITY, is_exact: false })
    }

    /// Applies an option whose name is in lowercase. Those that only tune Redis have no effect.
    pub(crate) fn set_option(&mut self, option: &[u8], value: &[u8]) -> Result<(), Error> {
        let error = |reason| invalid!("Error parsing vector similarity parameters: {reason}");
        let invalid = || error("Invalid value was given");
        let number = || parse_number(value).filter(|number| *number > 0.0).ok_or_else(invalid);
        match option {
            b"ef_runtime" | b"search_window_size" => {
                self.options.graph.ef_runtime =
                    Some(number()?).filter(|it| it.fract() == 0.0).ok_or_else(invalid)? as usize
            }
            b"epsilon" => self.options.graph.epsilon = number()?,
            b"hybrid_policy" => {
                let policies = [("BATCHES", false), ("ADHOC_BF", true)];
                self.is_exact = words::find(&policies, value).ok_or_else(invalid)?;
            }
            b"batch_size" | b"shard_k_ratio" | b"search_buffer_capacity" => _ = number()?,
            b"use_search_history" => {}
            _ => return Err(error("Invalid option")),
        }
        Ok(())
    }

    pub(crate) fn of(&self, view: &View, address: Address) -> Option<f64> {
        let column = view.segment(address).column(self.field)?;
        let distance = |index: usize| self.to(&column.vectors[index]);
        column.values_of(address.doc).map(distance).reduce(f64::min).filter(|it| *it <= self.radius)
    }

    /// Returns the cost for one document.
    pub(crate) fn steps(&self) -> usize {
        2 + self.options.format.dimensions / 32
    }

    /// Returns the `count` nearest of `matches`, which has the documents of each part.
    pub(super) fn nearest(
        &self,
        view: &View,
        (matches, count): (&[Bitmap], usize),
        cx: &mut Context<'_>,
    ) -> Result<Neighbors, Error> {
        if let Some(found) = self.search_graph(view, (matches, count), cx)? {
            return Ok(found);
        }
        let mut nearest = TopK::new(count, compare_neighbors);
        for (docs, part) in matches.iter().zip(0..) {
            for address in docs.iter().map(|doc| Address { part, doc }) {
                cx.charge(self.steps())?;
                self.of(view, address).into_iter().for_each(|it| nearest.push((it, address)));
            }
        }
        Ok(nearest.finish())
    }

    /// Returns the sorted documents within the radius, or `None` if a scan is cheaper.
    pub(super) fn within(
        &self,
        view: &View,
        cx: &mut Context<'_>,
    ) -> Result<Option<Vec<Address>>, Error> {
        if self.graph(view).is_none() {
            return Ok(None);
        }
        let live: Vec<Bitmap> = view.parts.iter().map(|part| Bitmap::clone(&part.live)).collect();
        let Some(found) = self.search_graph(view, (&live, usize::MAX), cx)? else {
            return Ok(None);
        };
        let mut addresses: Vec<Address> = found.into_iter().map(|it| it.1).collect();
        addresses.sort_unstable();
        cx.retain(size_of_val(&addresses[..])).map(|()| Some(addresses))
    }

    fn to(&self, vector: &Vector) -> f64 {
        self.options.format.distance(&self.target, vector)
    }

    fn graph<'a>(&self, view: &'a View) -> Option<&'a FieldGraph> {
        view.graph(self.field).filter(|graph| !self.is_exact && !graph.linked.index.is_empty())
    }

    /// Like [`Distance::nearest`], but returns `None` if a scan is cheaper.
    fn search_graph(
        &self,
        view: &View,
        (matches, count): (&[Bitmap], usize),
        cx: &mut Context<'_>,
    ) -> Result<Option<Neighbors>, Error> {
        let Some(graph) = self.graph(view).filter(|_| count > 0) else { return Ok(None) };
        let index = &graph.linked.index;
        let match_count = matches.iter().map(Bitmap::len).sum::<u64>() as f64;
        let owner = |serial| {
            view.owner(self.field, serial).filter(|it| matches[it.part as usize].contains(it.doc))
        };
        // The search passes this many vectors for each one that matches.
        let dilution = (f64::from(index.len()) / match_count).max(view.len() as f64 / match_count);
        let accept = |serial| dilution < 1.2 || owner(serial).is_some();
        let has_radius = self.radius.is_finite();
        let reach = self.radius + self.radius.abs() * self.options.graph.epsilon.max(0.0);
        let mut wanted = if has_radius { count.min(EF_MIN) } else { count };
        loop {
            let ef = wanted.max(self.options.graph.ef_runtime).max(EF_MIN);
            let expansions = ef as f64 * dilution;
            if expansions * index.fanout() as f64 >= match_count {
                return Ok(None);
            }
            cx.charge(expansions as usize * index.fanout() * (4 + self.steps() / 2))?;
            let probe = Probe {
                target: &self.target,
                ef,
                count: if has_radius { ef } else { wanted + wanted / 2 + 4 },
                expansions_max: 4 * expansions as usize,
                accept: &accept,
            };
            let Some(vectors) = index.search(probe) else { return Ok(None) };
            let is_past_radius = vectors.last().is_some_and(|last| last.0 > reach);
            let within = vectors.into_iter().filter(|it| it.0 <= self.radius);
            let mut found: Neighbors = within.filter_map(|it| Some((it.0, owner(it.1)?))).collect();
            keep_nearest(&mut found, count);
            if found.len() == count || is_past_radius {
                self.add_unlinked(view, graph, matches, &mut found, cx)?;
                keep_nearest(&mut found, count);
                return Ok(Some(found));
            }
            wanted = 4 * if has_radius { ef } else { wanted };
        }
    }

    fn add_unlinked(
        &self,
        view: &View,
        graph: &FieldGraph,
        matches: &[Bitmap],
        found: &mut Neighbors,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        // Without a radius, only a vector that is nearer than the last one can be a result.
        let bound =
            found.last().filter(|_| self.radius.is_infinite()).map_or(self.radius, |it| it.0);
        let mut add = |address: Address| {
            if matches[address.part as usize].contains(address.doc) {
                found.extend(
                    self.of(view, address).filter(|it| *it <= bound).map(|it| (it, address)),
                );
            }
        };
        for serial in graph.missed() {
            cx.charge(20 + self.steps())?;
            view.owner(self.field, serial).into_iter().for_each(&mut add);
        }
        for (column, part) in view.parts.iter().map(|it| it.segment.column(self.field)).zip(0..) {
            let Some(column) = column else { continue };
            let mut docs =
                Vec::from_iter(graph.newer(column).iter().map(|it| column.docs[*it as usize]));
            docs.dedup();
            for doc in docs {
                cx.charge(self.steps())?;
                add(Address { part, doc });
            }
        }
        Ok(())
    }
}

fn compare_neighbors(a: &(f64, Address), b: &(f64, Address)) -> std::cmp::Ordering {
    compare_numbers(a.0, b.0).then(a.1.cmp(&b.1))
}

/// Sorts the neighbors, and keeps the first `count` documents. Each can have several vectors.
fn keep_nearest(found: &mut Neighbors, count: usize) {
    let mut seen = HashSet::with_capacity_and_hasher(found.len(), crate::strings::hasher().clone());
    found.sort_unstable_by(compare_neighbors);
    found.retain(|it| seen.len() < count && seen.insert(it.1));
}
