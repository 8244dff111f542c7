//! Shared functions. An entry has the name of a library, and its source.
//!
//! Only primaries apply them. Replicas and the AOF receive the changes through the log.

use std::time::Duration;

use tsubame_base::protocol::OwnedArgs;
use tsubame_base::sys::unix_ms;
use tsubame_consensus::{Blob, Entries};
use tsubame_scripting::functions::{Library, LibraryError, Registry};

use crate::dispatch::BackgroundWriter;
use crate::dispatch::Executor;
use crate::server::Server;

/// Generous, because the library has already loaded in time on another node.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

pub fn encode(registry: &Registry) -> Entries {
    registry.libraries().map(|it| (Blob::new(&*it.name), Blob::new(&it.code))).collect()
}

/// Builds a registry. Runs the code of the libraries that the server has not loaded, so it blocks.
pub fn decode(server: &Server, entries: &Entries) -> Result<Registry, LibraryError> {
    let (loaded, mut engine) = (server.scripting.functions.get(), server.scripting.new_engine());
    entries.iter().try_fold(Registry::default(), |registry, (name, code)| {
        match loaded.library(&String::from_utf8_lossy(name)).filter(|it| *it.code == **code) {
            Some(library) => registry.with_library(library.clone(), false),
            None => registry.with_source(&mut engine, code, LOAD_TIMEOUT, false),
        }
    })
}

/// Returns `true` if the server may append to its log now.
pub(super) fn is_writable(server: &Server) -> bool {
    BackgroundWriter::SharedFunctions.obstacles(server, unix_ms()).is_empty()
}

/// `None` if a library does not load on this node, which then keeps its own libraries.
pub(super) struct SharedFunctions(Option<Registry>);

impl SharedFunctions {
    pub(super) fn decode(server: &Server, entries: &Entries) -> Self {
        let warn = |error| tracing::warn!("Could not load the shared functions: {error}");
        Self(decode(server, entries).map_err(warn).ok())
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn is_in_effect(&self, server: &Server) -> bool {
        let old = server.scripting.functions.get();
        self.0.iter().all(|new| only_in(&old, new).chain(only_in(new, &old)).next().is_none())
    }

    /// Replaces the libraries, and logs the difference as one transaction. Needs the barrier.
    pub(super) fn apply(&self, executor: &mut Executor) {
        let server = executor.server.clone();
        let Some(new) = self.0.as_ref().filter(|_| is_writable(&server)) else { return };
        let old = server.scripting.functions.replace(new.clone());
        // The deletions come first, because a function may have moved to another library.
        let deletions =
            only_in(&old, new).map(|it| [&b"FUNCTION"[..], b"DELETE", it.name.as_bytes()]);
        let loads = only_in(new, &old).map(|it| [&b"FUNCTION"[..], b"LOAD", &it.code]);
        let mut ks = executor.keyspace(0);
        for command in deletions.chain(loads) {
            ks.non_key_changed();
            ks.effects.log.end_command(0, &OwnedArgs::from_slices(command).view());
        }
        ks.effects.log.end_transaction();
        tracing::info!("Applied the shared functions of the cluster");
    }
}

/// Returns the libraries of `registry` that `other` does not have with the same code.
fn only_in<'a>(registry: &'a Registry, other: &'a Registry) -> impl Iterator<Item = &'a Library> {
    let is_missing =
        |it: &&Library| other.library(&it.name).is_none_or(|same| same.code != it.code);
    registry.libraries().map(|library| &**library).filter(is_missing)
}
