//! Descriptions of directives for the man page, the book and shell completions, derived from their
//! declarations.

use super::table::DIRECTIVES;

/// The syntax of a directive's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syntax {
    /// The accepted keywords, or empty if the value is free-form.
    pub words: Vec<&'static str>,
    /// The synopsis of the value, such as `yes|no` or `host port`.
    pub form: String,
    /// A sentence that states the allowed range, or empty.
    pub range: String,
}

impl Syntax {
    pub(super) fn form(form: &str) -> Self {
        Self { words: Vec::new(), form: form.to_owned(), range: String::new() }
    }

    pub(super) fn one_of(words: Vec<&'static str>) -> Self {
        Self { form: words.join("|"), words, range: String::new() }
    }

    pub(super) fn some_of(words: Vec<&'static str>) -> Self {
        let form = format!("{} ...", words.join("|"));
        Self { words, form, range: String::new() }
    }

    pub(super) fn with_range(mut self, low: Option<String>, high: Option<String>) -> Self {
        self.range = match (low, high) {
            (Some(low), Some(high)) => format!("From {low} to {high}."),
            (Some(low), None) if low != "0" => format!("At least {low}."),
            (None, Some(high)) => format!("At most {high}."),
            _ => String::new(),
        };
        self
    }
}

/// The documentation of one directive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    pub name: &'static str,
    /// An alternative name, usually an older one.
    pub alias: Option<&'static str>,
    /// One or two sentences. Backticks mark literal text.
    pub summary: String,
    pub syntax: Syntax,
    /// The default in configuration file syntax, or empty if unset.
    pub default: String,
    /// It can be set only in the configuration file or on the command line.
    pub is_immutable: bool,
    /// `CONFIG SET` needs `enable-protected-configs`.
    pub is_protected: bool,
    /// `CONFIG GET` returns it only for its exact name.
    pub is_hidden: bool,
    /// `false` if the directive is accepted but ignored.
    pub has_effect: bool,
}

/// Returns all directives that are not hidden, in alphabetical order.
pub fn describe() -> impl Iterator<Item = Description> {
    describe_all().filter(|directive| !directive.is_hidden)
}

/// Returns all directives, in alphabetical order.
pub fn describe_all() -> impl Iterator<Item = Description> {
    DIRECTIVES.iter().map(|directive| directive.describe())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_directive_has_a_well_formed_doc_comment() {
        for Description { name, summary, .. } in describe_all() {
            let is_sentence = summary.ends_with('.') && summary.matches('`').count() % 2 == 0;
            assert!(
                is_sentence,
                "{name} in table.rs needs a doc comment that ends with a period: \
                 {summary:?}"
            );
        }
    }

    #[test]
    fn description_is_derived_from_the_declaration() {
        let find = |name| describe().find(|found| found.name == name).expect("declared");
        let port = find("port");
        assert_eq!((port.syntax.form.as_str(), port.default.as_str()), ("number", "6379"));
        assert_eq!(port.syntax.range, "From 0 to 65535.");
        assert_eq!(find("appendfsync").syntax.words, ["everysec", "always", "no"]);
        assert_eq!(find("repl-backlog-size").default, "10mb");
        assert_eq!(find("bind").default, "* -::*");
        assert_eq!(find("save").default, "3600 1 300 100 60 10000");
        assert_eq!(find("dir").default, ".");
    }
}
