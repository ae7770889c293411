//! The types and constructors used to declare a variable.

use super::parse::VariableType;
use super::types::Secret;

pub(super) const ENTRYPOINT_PREFIX: &str = "ENTRYPOINT_";

pub(super) const QDRANT_PREFIX: &str = "QDRANT__";

/// The section of the documentation that lists a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DocsSection {
    /// Needed by most deployments.
    Essential,
    /// Optional settings that operators commonly tune.
    Common,
    /// Needed only outside ECS, which otherwise supplies or fixes these values.
    OutsideEcs,
    /// Needed only by tests and unusual networks. The documentation lists them without a description.
    Advanced,
    /// The standard ECS and AWS SDK variables.
    Ecs,
    Qdrant,
}

/// One variable of type `T`.
pub(super) struct Var<T: 'static> {
    pub(super) name: &'static str,
    pub(super) docs_section: DocsSection,
    /// The value when the variable is not set.
    pub(super) default: fn() -> T,
    /// Describes, for the documentation, how the default is derived from other values.
    pub(super) derived_default_doc: Option<&'static str>,
    /// Whether an empty value counts as unset, as an empty API key does in Qdrant 1.19 (`src/settings.rs:352`).
    /// Otherwise an empty value is an error, so that an empty template parameter does not silently select the default.
    pub(super) empty_is_unset: bool,
    /// The description shown in the documentation.
    pub(super) doc: &'static str,
}

/// A type-erased view of a [`Var`].
pub(super) trait ErasedVar: Sync {
    fn name(&self) -> &'static str;
    fn group(&self) -> DocsSection;
    fn doc(&self) -> &'static str;
    /// A short name of the value's type, for the documentation.
    fn kind(&self) -> &'static str;
    /// The default as a user would write it, or `None` if there is no fixed default.
    fn default_text(&self) -> Option<String>;
    fn derived(&self) -> Option<&'static str>;
}

impl<T: VariableType + 'static> ErasedVar for Var<T> {
    fn name(&self) -> &'static str {
        self.name
    }
    fn group(&self) -> DocsSection {
        self.docs_section
    }
    fn doc(&self) -> &'static str {
        self.doc
    }
    fn kind(&self) -> &'static str {
        T::KIND
    }
    fn default_text(&self) -> Option<String> {
        (self.default)()
            .show()
            .filter(|_| self.derived_default_doc.is_none())
    }
    fn derived(&self) -> Option<&'static str> {
        self.derived_default_doc
    }
}

pub(super) const fn var<T>(
    name: &'static str,
    docs_section: DocsSection,
    default: fn() -> T,
    doc: &'static str,
) -> Var<T> {
    Var {
        name,
        docs_section,
        default,
        derived_default_doc: None,
        empty_is_unset: false,
        doc,
    }
}

pub(super) const fn derived<T>(
    name: &'static str,
    group: DocsSection,
    how: &'static str,
    doc: &'static str,
) -> Var<Option<T>> {
    with_dependent_default(name, group, || None, how, doc)
}

/// Declares a variable whose default depends on other variables. `initial` is a placeholder until `Config::from_env`
/// computes that default.
pub(super) const fn with_dependent_default<T>(
    name: &'static str,
    group: DocsSection,
    initial: fn() -> T,
    how: &'static str,
    doc: &'static str,
) -> Var<T> {
    Var {
        derived_default_doc: Some(how),
        ..var(name, group, initial, doc)
    }
}

/// Declares a variable for which an empty value counts as unset.
pub(super) const fn optional_var<T>(
    name: &'static str,
    docs_section: DocsSection,
    default: fn() -> T,
    doc: &'static str,
) -> Var<T> {
    Var {
        empty_is_unset: true,
        ..var(name, docs_section, default, doc)
    }
}

pub(super) const fn api_key_var(name: &'static str, doc: &'static str) -> Var<Option<Secret>> {
    optional_var(name, DocsSection::Qdrant, || None, doc)
}

/// Declares a standard AWS variable. An empty value counts as unset, because templates leave some of them empty.
pub(super) const fn aws_var<T>(name: &'static str, doc: &'static str) -> Var<Option<T>> {
    optional_var(name, DocsSection::Ecs, || None, doc)
}
