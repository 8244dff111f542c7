//! Building the graph from serialized links, without those that violate its invariants.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;

use super::Graph;
use crate::Id;

/// Why some links do not belong to the elements that were saved with them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidLinks {
    DuplicateId,
    MissingElement,
}

/// The links of all elements, in the order of the input.
#[derive(Default)]
pub struct SavedLinks {
    /// The saved ID of each element, and the position of its layer 0 in `lists`.
    elements: Vec<(u64, usize)>,
    /// A range of `targets` per element and layer.
    lists: Vec<Range<usize>>,
    targets: Vec<u64>,
}

impl SavedLinks {
    pub fn start_element(&mut self, saved_id: u64) {
        self.elements.push((saved_id, self.lists.len()));
    }

    /// Adds the saved IDs that the last element is linked with in its next layer.
    pub fn add_layer<E>(&mut self, targets: impl Iterator<Item = Result<u64, E>>) -> Result<(), E> {
        let start = self.targets.len();
        for target in targets {
            self.targets.push(target?);
        }
        self.lists.push(start..self.targets.len());
        Ok(())
    }

    /// Sets the links and the entry point of a graph that has the elements, but no links.
    pub fn apply(mut self, graph: &mut Graph) -> Result<(), InvalidLinks> {
        let targets = self.resolve_targets()?;
        let targets = self.retain_valid(graph, targets);
        let rank = |id: &Id| (graph.level(*id), Reverse(self.elements[*id as usize].0));
        graph.entry = (0..graph.len()).max_by_key(rank).unwrap_or(0);

        let mut members: Vec<Id> = (0..graph.len()).collect();
        for layer in 0..=graph.level(graph.entry) {
            members.retain(|id| graph.level(*id) >= layer);
            let links = |id: Id| &targets[self.list(id, layer)];
            let fits = members.iter().all(|id| links(*id).len() <= graph.capacity(layer));
            if fits && has_ring(&members, links) {
                members.iter().for_each(|id| graph.set_links(*id, layer, links(*id)));
                continue;
            }
            let ring = depth_first_order(&members, graph.len(), links);
            for (at, id) in ring.iter().enumerate() {
                let neighbors = [at + ring.len() - 1, at + 1].map(|at| ring[at % ring.len()]);
                graph.set_links(*id, layer, &neighbors);
            }
            for &id in &members {
                for &other in links(id).iter().filter(|other| id < **other) {
                    graph.try_link(id, other, layer);
                }
            }
        }
        Ok(())
    }

    fn list(&self, id: Id, layer: usize) -> Range<usize> {
        self.lists[self.elements[id as usize].1 + layer].clone()
    }

    /// Translates the saved IDs in `targets` to positions.
    fn resolve_targets(&mut self) -> Result<Vec<Id>, InvalidLinks> {
        let ids: HashMap<u64, Id> = self.elements.iter().map(|it| it.0).zip(0..).collect();
        (ids.len() == self.elements.len()).then_some(()).ok_or(InvalidLinks::DuplicateId)?;
        let targets = std::mem::take(&mut self.targets).into_iter();
        let targets: Option<_> = targets.map(|target| ids.get(&target).copied()).collect();
        targets.ok_or(InvalidLinks::MissingElement)
    }

    /// Removes the links that are repeated, are not mutual, or lead to their own element. Links are
    /// derived from the vectors, so a bad one is no reason to refuse the data.
    fn retain_valid(&mut self, graph: &Graph, mut targets: Vec<Id>) -> Vec<Id> {
        let mut sorted = targets.clone();
        self.lists.iter().for_each(|list| sorted[list.clone()].sort_unstable());
        let find = |from: Id, to: Id, layer: usize| {
            let list = (graph.level(from) >= layer).then(|| self.list(from, layer))?;
            Some(list.start + sorted[list].binary_search(&to).ok()?)
        };
        let (mut lists, mut is_kept) = (Vec::new(), vec![false; sorted.len()]);
        for id in 0..graph.len() {
            for layer in 0..=graph.level(id) {
                let list = self.list(id, layer);
                let mut end = list.start;
                for at in list.clone() {
                    let other = targets[at];
                    if other != id
                        && let Some(reverse) = find(other, id, layer)
                        && !std::mem::replace(&mut is_kept[reverse], true)
                    {
                        (targets[end], end) = (other, end + 1);
                    }
                }
                lists.push(list.start..end);
            }
        }
        self.lists = lists;
        targets
    }
}

/// Returns `true` if the first two links of the members form one ring through all of them.
fn has_ring<'a>(members: &[Id], links: impl Fn(Id) -> &'a [Id]) -> bool {
    let mut id = members[0];
    for step in 1..=members.len() {
        let Some(&next) = links(id).get(1) else { return false };
        if links(next).first() != Some(&id) || (next == members[0]) != (step == members.len()) {
            return false;
        }
        id = next;
    }
    true
}

/// Returns the members in an order in which most are linked with the next one.
fn depth_first_order<'a>(members: &[Id], ids: u32, links: impl Fn(Id) -> &'a [Id]) -> Vec<Id> {
    let (mut order, mut is_visited) = (Vec::new(), vec![false; ids as usize]);
    let mut stack = vec![members.iter()];
    while let Some(rest) = stack.last_mut() {
        match rest.find(|id| !is_visited[**id as usize]) {
            Some(&id) => {
                is_visited[id as usize] = true;
                order.push(id);
                stack.push(links(id).iter());
            }
            None => drop(stack.pop()),
        }
    }
    order
}
