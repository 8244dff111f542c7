//! Records the data that cannot be copied exactly.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Key;
use super::source::{SourceKey, State};
use crate::common::{Error, Report, Result};

/// The JSON output names this many keys. The text output of the preflight names all.
const KEYS_MAX: usize = 10_000;

pub(super) struct Losses<'a> {
    report: &'a Report,
    are_accepted: bool,
    /// Names the option that accepts losses.
    remedy: &'static str,
    /// For each database and name: the cause, and whether the key is copied at all.
    keys: RefCell<BTreeMap<(u32, Key), (String, bool)>>,
    /// The keys that did not fit into `keys`.
    unlisted_count: Cell<usize>,
    /// Losses of other data than keys.
    others: RefCell<Vec<String>>,
    is_preflight_done: Cell<bool>,
}

impl<'a> Losses<'a> {
    pub(super) fn new(report: &'a Report, are_accepted: bool, remedy: &'static str) -> Self {
        Self {
            report,
            are_accepted,
            remedy,
            keys: RefCell::default(),
            unlisted_count: Cell::new(0),
            others: RefCell::default(),
            is_preflight_done: Cell::new(false),
        }
    }

    /// Records the keys that have a loss, and forgets the others. After the preflight, a loss fails
    /// unless it is accepted.
    pub(super) fn update(&self, database: u32, keys: &[SourceKey]) -> Result<()> {
        let (mut known, is_late) = (self.keys.borrow_mut(), self.is_preflight_done.get());
        for key in keys {
            let Some(cause) = &key.loss else {
                if !known.is_empty() {
                    known.remove(&(database, key.name.clone()));
                }
                continue;
            };
            // A clone would keep the buffer of the whole reply alive.
            let id = (database, Key::copy_from_slice(&key.name));
            // Each pass would count the unlisted keys again.
            if known.contains_key(&id) || is_late && self.unlisted_count.get() > 0 {
                continue;
            }
            let is_copied = !matches!(key.state, State::Unreadable);
            if known.len() < KEYS_MAX {
                known.insert(id, (cause.clone(), is_copied));
            } else {
                self.unlisted_count.set(self.unlisted_count.get() + 1);
            }
            let (name, how) = (key.name.escape_ascii(), if is_copied { " exactly" } else { "" });
            self.announce(&format!(
                "the key \"{name}\" in database {database} cannot be copied{how}: {cause}"
            ))?;
        }
        Ok(())
    }

    /// Like [`Losses::update`], for other data than keys.
    pub(super) fn add(&self, description: String) -> Result<()> {
        if self.others.borrow().contains(&description) {
            return Ok(());
        }
        self.others.borrow_mut().push(description.clone());
        self.announce(&description)
    }

    /// Returns the problem that the losses so far are, unless they are accepted.
    pub(super) fn end_preflight(&self) -> Option<String> {
        self.is_preflight_done.set(true);
        self.summary().filter(|_| !self.are_accepted).map(|it| format!("{it}. {}", self.remedy))
    }

    pub(super) fn summary(&self) -> Option<String> {
        let keys = match self.key_count() {
            0 => None,
            count => Some(format!("{count} key(s) cannot be copied exactly")),
        };
        let parts: Vec<_> = keys.into_iter().chain(self.others.borrow().iter().cloned()).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    pub(super) fn add_to_report(&self) {
        let keys = self.keys.borrow();
        let keys = keys.iter().map(|((database, key), (cause, is_copied))| {
            let key = key.escape_ascii().to_string();
            json!({ "database": database, "key": key, "cause": cause, "copied": is_copied })
        });
        let (keys, others) = (Value::from_iter(keys), self.others.borrow().clone());
        let losses = json!({ "key_count": self.key_count(), "keys": keys, "others": others });
        self.report.set("losses", losses);
    }

    fn key_count(&self) -> usize {
        self.keys.borrow().len() + self.unlisted_count.get()
    }

    fn announce(&self, description: &str) -> Result<()> {
        if self.is_preflight_done.get() && !self.are_accepted {
            return Err(Error::Other(format!("{description}. {}", self.remedy)));
        }
        self.report.say(&format!("Loss: {description}."));
        Ok(())
    }
}
