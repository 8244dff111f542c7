//! The registry of value types. See `docs/internals/adding-a-type.md`.

use std::path::Path;
use std::sync::OnceLock;

use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{self, TypeDescriptor};

use super::probabilistic::{self, bloom, count_min, cuckoo, t_digest, top_k};
use super::{
    Acl, CommandSpec, Flags, array, hash, json, list, search, set, sorted_set, stream, string,
    time_series, vector_set,
};

/// The types of the server, one per line. The commands of the built-in types are command groups,
/// and their categories are those of Valkey. Both exist independently of this list.
static TYPES: &[ValueType] = &[
    ValueType::new(&value::STRING, string::COMMANDS, "string", Acl::STRING),
    ValueType::new(&value::LIST, list::COMMANDS, "list", Acl::LIST),
    ValueType::new(&value::SET, set::COMMANDS, "set", Acl::SET),
    ValueType::new(&value::ZSET, sorted_set::COMMANDS, "sortedset", Acl::SORTEDSET),
    ValueType::new(&value::HASH, hash::COMMANDS, "hash", Acl::HASH),
    ValueType::new(&value::STREAM, stream::COMMANDS, "stream", Acl::STREAM),
    ValueType::new(&array::TYPE, array::COMMANDS, "array", array::ACL),
    ValueType::new(&bloom::TYPE, bloom::COMMANDS, "bloom", bloom::ACL)
        .replacing(&probabilistic::MODULE),
    ValueType::new(&cuckoo::TYPE, cuckoo::COMMANDS, "cuckoo", cuckoo::ACL)
        .replacing(&probabilistic::MODULE),
    ValueType::new(&count_min::TYPE, count_min::COMMANDS, "cms", count_min::ACL)
        .replacing(&probabilistic::MODULE),
    ValueType::new(&top_k::TYPE, top_k::COMMANDS, "topk", top_k::ACL)
        .replacing(&probabilistic::MODULE),
    ValueType::new(&t_digest::TYPE, t_digest::COMMANDS, "tdigest", t_digest::ACL)
        .replacing(&probabilistic::MODULE),
    ValueType::new(&json::TYPE, json::COMMANDS, "json", json::ACL).replacing(&json::MODULE),
    ValueType::new(&time_series::TYPE, time_series::COMMANDS, "timeseries", time_series::ACL)
        .replacing(&time_series::MODULE),
    ValueType::new(&vector_set::TYPE, vector_set::COMMANDS, "vectorset", vector_set::ACL)
        .replacing(&vector_set::MODULE),
    ValueType::new(&search::SUGGESTIONS_TYPE, search::COMMANDS, "search", search::ACL)
        .replacing(&search::MODULE),
];

/// The types that [`register`] added to [`TYPES`].
static ADDITIONAL: OnceLock<&'static [ValueType]> = OnceLock::new();

/// A value type with its commands and their ACL category.
pub struct ValueType {
    pub descriptor: &'static TypeDescriptor,
    pub commands: &'static [&'static [&'static CommandSpec]],
    /// The name of the category, without the `@`.
    pub category_name: &'static str,
    pub category: Acl,
    /// The Redis module that the type replaces.
    pub module: Option<&'static Module>,
}

/// A Redis module whose types are built in. Clients look for it in `MODULE LIST`.
#[derive(Debug, PartialEq, Eq)]
pub struct Module {
    pub name: &'static str,
    /// The version whose commands are implemented: 2.8.3 is 20803.
    pub version: u32,
    /// The file names that a `loadmodule` directive may give, without `lib` and the extension.
    pub libraries: &'static [&'static str],
}

impl ValueType {
    pub const fn new(
        descriptor: &'static TypeDescriptor,
        commands: &'static [&'static [&'static CommandSpec]],
        category_name: &'static str,
        category: Acl,
    ) -> Self {
        Self { descriptor, commands, category_name, category, module: None }
    }

    /// Declares that the type replaces one of `module`. Several types can name the same module.
    pub const fn replacing(self, module: &'static Module) -> Self {
        Self { module: Some(module), ..self }
    }
}

/// Registers the types of the server and `additional` ones, which only tests supply. Must be called
/// once, before the command table is used or any data is decoded.
///
/// # Panics
/// If two types have the same name or the same ACL category.
pub fn register(additional: &'static [ValueType]) {
    assert!(ADDITIONAL.set(additional).is_ok(), "types are registered only once, at startup");
    for (index, new) in all().enumerate() {
        for old in all().take(index) {
            let (name, old_name) = (new.descriptor.name, old.descriptor.name);
            let conflicts = name.eq_ignore_ascii_case(old_name)
                || new.category_name == old.category_name
                || new.category.intersects(old.category);
            assert!(!conflicts, "types {old_name} and {name} share a name or an ACL category");
        }
    }
    value::register_extension_types(extensions().map(|kind| kind.descriptor).collect());
}

/// Returns every registered type.
pub fn all() -> impl Iterator<Item = &'static ValueType> {
    TYPES.iter().chain(ADDITIONAL.get().copied().unwrap_or_default())
}

/// Returns the types that add commands and an ACL category to those that Valkey has.
pub fn extensions() -> impl Iterator<Item = &'static ValueType> {
    all().filter(|kind| kind.descriptor.is_extension())
}

/// Returns the names of the write commands of the types that have no keyspace events.
pub fn writes_without_events() -> Vec<&'static str> {
    let types = all().filter(|kind| kind.descriptor.event_class == NotifyClass::NONE);
    let commands = types.flat_map(|kind| kind.commands.iter().copied().flatten());
    commands.filter(|spec| spec.flags.contains(Flags::WRITE)).map(|spec| spec.name).collect()
}

/// Returns the modules that the registered types replace, each one once.
pub fn modules() -> Vec<&'static Module> {
    let mut modules = Vec::new();
    for module in all().filter_map(|kind| kind.module) {
        if !modules.contains(&module) {
            modules.push(module);
        }
    }
    modules
}

/// Returns the built-in module that replaces the shared library at `path`. The file is not read.
pub fn module_for_library(path: &Path) -> Option<&'static Module> {
    let file_name = path.file_name()?.to_str()?.to_ascii_lowercase();
    // Release archives have names such as `rejson.Linux-x86_64.2.8.3.so`.
    let stem = file_name.split('.').next()?;
    let stem = stem.strip_prefix("lib").unwrap_or(stem);
    modules().into_iter().find(|module| module.libraries.contains(&stem))
}
