//! Models of the protocols in `docs/internals/strong-consistency.md`.
//!
//! Each model has a list of *defects*, one for each rule of its protocol. A test removes the rule
//! and expects a counterexample. This shows that the rule is needed, and that the properties and
//! bounds of the model can detect its absence.
#![cfg(test)]

mod migration;
mod shard;

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, HasDiscoveries, Model};

/// Visits every state, and panics with a trace if a property does not hold.
fn verify<M>(model: M)
where
    M: Model<State: Hash + Debug + Clone + Send + Sync, Action: Debug + Clone>
        + Send
        + Sync
        + 'static,
    M::State: PartialEq,
    M::Action: PartialEq,
{
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states, depth {}", checker.unique_state_count(), checker.max_depth());
    checker.assert_properties();
}

/// Panics unless the model violates `property`. Prints the shortest counterexample.
fn refute<M>(model: M, property: &'static str)
where
    M: Model<State: Hash + Debug + Clone + Send + Sync, Action: Debug + Clone>
        + Send
        + Sync
        + 'static,
    M::State: PartialEq,
    M::Action: PartialEq,
{
    let finish = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().finish_when(finish).spawn_bfs().join();
    println!("{:?}", checker.assert_any_discovery(property).into_actions());
}
