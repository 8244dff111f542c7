//! The command names, subcommands and categories that ACL rules can refer to.

use std::collections::HashMap;

/// The exclusive upper bound of command IDs.
pub(super) const COMMAND_IDS_MAX: usize = 1024;

/// A command or subcommand in the [`Catalog`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogEntry {
    /// The lowercase name, such as `get` or `config|get`.
    pub name: String,
    /// A bit mask of ACL categories.
    pub categories: u64,
    /// The ID of the parent command, for a subcommand.
    pub parent: Option<usize>,
}

/// All commands by ID, under their original names. `rename-command` does not affect them.
#[derive(Debug, Default)]
pub struct Catalog {
    commands: Vec<CatalogEntry>,
    subcommands: Vec<Vec<usize>>,
    ids: HashMap<Vec<u8>, usize>,
    categories: Vec<(&'static str, u64)>,
}

impl Catalog {
    /// Creates a catalog. A command's ID is its index in `commands`. `categories` maps names to
    /// bits.
    pub fn new(commands: Vec<CatalogEntry>, categories: Vec<(&'static str, u64)>) -> Self {
        assert!(commands.len() <= COMMAND_IDS_MAX, "too many commands for the permission bitmap");
        let mut subcommands = vec![Vec::new(); commands.len()];
        for (id, command) in commands.iter().enumerate() {
            if let Some(parent) = command.parent {
                subcommands[parent].push(id);
            }
        }
        let ids = commands.iter().enumerate();
        let ids = ids.map(|(id, command)| (command.name.clone().into_bytes(), id)).collect();
        Self { commands, subcommands, ids, categories }
    }

    /// Looks up a command or subcommand by its lowercase name.
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        self.ids.get(name).copied()
    }

    /// Returns the categories of a command or subcommand as a bit mask, by its lowercase name.
    pub fn categories_of(&self, name: &str) -> Option<u64> {
        self.find(name.as_bytes()).map(|id| self.commands[id].categories)
    }

    pub(super) fn is_subcommand(&self, id: usize) -> bool {
        self.commands[id].parent.is_some()
    }

    pub(super) fn subcommands(&self, id: usize) -> &[usize] {
        &self.subcommands[id]
    }

    /// Returns the bit of the named category.
    pub fn category(&self, name: &[u8]) -> Option<u64> {
        let mut categories = self.categories.iter();
        let found = categories.find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
        found.map(|(_, bit)| *bit)
    }

    pub fn categories(&self) -> impl ExactSizeIterator<Item = &'static str> {
        self.categories.iter().map(|(name, _)| *name)
    }

    /// Returns the names of the categories in a bit mask.
    pub fn category_names(&self, mask: u64) -> impl Iterator<Item = &'static str> {
        self.categories.iter().filter(move |(_, bit)| mask & bit != 0).map(|(name, _)| *name)
    }

    pub(super) fn ids_in(&self, category: u64) -> impl Iterator<Item = usize> {
        let commands = self.commands.iter().enumerate();
        commands.filter(move |(_, command)| command.categories & category != 0).map(|(id, _)| id)
    }

    /// Returns the names of all commands in a category.
    pub fn names_in(&self, category: u64) -> Vec<&str> {
        self.ids_in(category).map(|id| self.commands[id].name.as_str()).collect()
    }
}
