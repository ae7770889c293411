//! What is declared of one variable.

use super::parse::Value;
use super::types::Secret;

/// What begins the name of every variable of ours.
pub(super) const PREFIX: &str = "ENTRYPOINT_";

/// What begins the name of every variable of Qdrant.
pub(super) const QDRANT_PREFIX: &str = "QDRANT__";

/// Where a variable stands in the documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    /// What most people need.
    First,
    /// What somebody may have a reason to set.
    Usual,
    /// What ECS tells or fixes, for running elsewhere.
    Elsewhere,
    /// What only tests and unusual networks need: named, and explained here alone.
    Seldom,
    /// What ECS sets, or an operator for AWS.
    Ecs,
    Qdrant,
}

/// One variable of type `T`.
pub(super) struct Var<T: 'static> {
    pub(super) name: &'static str,
    pub(super) group: Group,
    /// The value when the variable is not set.
    pub(super) default: fn() -> T,
    /// How the value follows from others when the variable is not set, in words.
    pub(super) derived: Option<&'static str>,
    /// Qdrant 1.19 takes an empty key for none (its `src/settings.rs:352`). Anywhere else an empty
    /// value is a mistake: a template parameter that resolved to nothing must not become a default.
    pub(super) empty_is_unset: bool,
    /// One sentence.
    pub(super) doc: &'static str,
}

/// What is common to variables of all types.
pub(super) trait Declared: Sync {
    fn name(&self) -> &'static str;
    fn group(&self) -> Group;
    fn doc(&self) -> &'static str;
    /// The kind of value in a word or two.
    fn kind(&self) -> &'static str;
    /// The default as one would write it; `None` when there is none.
    fn default_text(&self) -> Option<String>;
    fn derived(&self) -> Option<&'static str>;
}

impl<T: Value + 'static> Declared for Var<T> {
    fn name(&self) -> &'static str {
        self.name
    }
    fn group(&self) -> Group {
        self.group
    }
    fn doc(&self) -> &'static str {
        self.doc
    }
    fn kind(&self) -> &'static str {
        T::KIND
    }
    fn default_text(&self) -> Option<String> {
        (self.default)().show().filter(|_| self.derived.is_none())
    }
    fn derived(&self) -> Option<&'static str> {
        self.derived
    }
}

pub(super) const fn var<T>(
    name: &'static str,
    group: Group,
    default: fn() -> T,
    doc: &'static str,
) -> Var<T> {
    Var {
        name,
        group,
        default,
        derived: None,
        empty_is_unset: false,
        doc,
    }
}

pub(super) const fn derived<T>(
    name: &'static str,
    group: Group,
    how: &'static str,
    doc: &'static str,
) -> Var<Option<T>> {
    settled(name, group, || None, how, doc)
}

/// A variable whose default `Config::from_env` works out from other variables; `until` holds before that.
pub(super) const fn settled<T>(
    name: &'static str,
    group: Group,
    until: fn() -> T,
    how: &'static str,
    doc: &'static str,
) -> Var<T> {
    Var {
        derived: Some(how),
        ..var(name, group, until, doc)
    }
}

pub(super) const fn key(name: &'static str, doc: &'static str) -> Var<Option<Secret>> {
    Var {
        name,
        group: Group::Qdrant,
        default: || None,
        derived: None,
        empty_is_unset: true,
        doc,
    }
}

/// What ECS or an operator sets for AWS; templates leave some of them empty.
pub(super) const fn aws<T>(name: &'static str, doc: &'static str) -> Var<Option<T>> {
    Var {
        name,
        group: Group::Ecs,
        default: || None,
        derived: None,
        empty_is_unset: true,
        doc,
    }
}
