//! Finds the matches of a hook's pattern in one file, or the closest candidates if there are none. Does no I/O.

use std::ops::Range;

use anyhow::anyhow;
use ast_grep_core::matcher::MatcherExt as _;
use ast_grep_core::tree_sitter::{LanguageExt as _, StrDoc};
use ast_grep_core::{AstGrep, Matcher as _, Node, NodeMatch, Pattern};
use ast_grep_language::SupportLang;

const RUST: SupportLang = SupportLang::Rust;

type Doc = StrDoc<SupportLang>;

/// The maximum number of near misses to report.
const CANDIDATES: usize = 3;

/// A parsed ast-grep pattern.
pub struct Rule {
    pattern: Pattern,
    text: String,
}

/// One match of a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// The 1-based line number.
    pub line: usize,
    /// The byte range of the match.
    pub matched: Range<usize>,
    /// The byte range of the enclosing statement or item, including its attributes.
    pub statement: Range<usize>,
    /// The text captured by each of the pattern's metavariables.
    pub captures: Vec<(String, String)>,
    /// The innermost enclosing function.
    pub function: Option<String>,
    /// Whether the match is inside a module that follows `#[cfg(test)]`.
    pub in_test_module: bool,
}

/// The result of searching a file for a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The scope exists and has these matches, possibly none.
    Places(Vec<Match>),
    /// The scope does not exist. Holds the first missing component of the scope path.
    NoScope(String),
}

impl Rule {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The text is not a valid ast-grep pattern for Rust.
    pub fn new(text: &str) -> anyhow::Result<Self> {
        // The parser does not accept an attribute by itself, so attach it to a dummy item.
        let pattern = if text.trim_start().starts_with("#[") {
            Pattern::contextual(&format!("{text}\nstruct X;"), "attribute_item", RUST)
        } else {
            Pattern::try_new(text, RUST)
        }
        .map_err(|error| anyhow!("pattern {text:?} does not parse: {error}"))?;
        if pattern.has_error() {
            return Err(anyhow!("pattern {text:?} does not parse as Rust"));
        }
        Ok(Self {
            pattern,
            text: text.to_owned(),
        })
    }

    /// A literal that every match contains, used to skip files without parsing them.
    pub fn fixed_word(&self) -> String {
        self.pattern.fixed_string().into_owned()
    }

    /// The pattern's matches in `source`, limited to the scope `inside`.
    pub fn find(&self, source: &str, inside: &[String]) -> Found {
        let parsed = RUST.ast_grep(source);
        match scopes(&parsed, inside) {
            Err(missing) => Found::NoScope(missing.to_owned()),
            Ok(scopes) => Found::Places(
                scopes
                    .iter()
                    .flat_map(|scope| scope.dfs())
                    .filter_map(|node| self.pattern.match_node(node))
                    .map(|found| place(&found))
                    .collect(),
            ),
        }
    }

    /// The code most similar to the pattern in the scope (or the file, if the scope is missing), as `line N: text`.
    pub fn candidates(&self, source: &str, inside: &[String]) -> Vec<String> {
        let parsed = RUST.ast_grep(source);
        let within = scopes(&parsed, inside).unwrap_or_else(|_| vec![parsed.root()]);
        let kinds = self.pattern.potential_kinds();
        let near = within
            .iter()
            .flat_map(|scope| scope.dfs())
            .filter(|node| {
                kinds
                    .as_ref()
                    .is_none_or(|kinds| kinds.contains(node.kind_id().into()))
            })
            .map(|node| {
                let text = one_line(&node.text());
                let alike = strsim::normalized_damerau_levenshtein(&self.text, &text);
                (alike, node.start_pos().line() + 1, text)
            })
            .collect();
        closest(near, 0.3)
    }
}

/// Whether `source` has the scope `inside`.
pub fn has_scope(source: &str, inside: &[String]) -> bool {
    scopes(&RUST.ast_grep(source), inside).is_ok()
}

/// The 1-based number of the first line in the scope `inside` that contains `wanted`, other than as part of a longer
/// identifier.
///
/// # Errors
/// The first missing component of `inside`, if the scope does not exist.
pub fn line_with<'a>(
    source: &str,
    inside: &'a [String],
    wanted: &str,
) -> Result<Option<usize>, &'a str> {
    let parsed = RUST.ast_grep(source);
    let found = scopes(&parsed, inside)?.iter().find_map(|scope| {
        // A syntax node ends at its last token, so use the full text when there is no scope.
        let range = if inside.is_empty() {
            0..source.len()
        } else {
            scope.range()
        };
        let at = range.start + whole(source.get(range.clone())?, wanted)?;
        Some(source.get(..at)?.matches('\n').count() + 1)
    });
    Ok(found)
}

/// The offset of `wanted` in `text` at identifier boundaries: `Recovery,` does not match `ManualRecovery,`.
fn whole(text: &str, wanted: &str) -> Option<usize> {
    let named = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
    let (first, last) = (wanted.chars().next(), wanted.chars().next_back());
    text.match_indices(wanted).map(|(at, _)| at).find(|at| {
        let before = text.get(..*at).unwrap_or_default().chars().next_back();
        let after = text.get(at + wanted.len()..).unwrap_or_default();
        !(named(first) && named(before) || named(last) && named(after.chars().next()))
    })
}

/// The functions, types and impls in the file whose names resemble that of a missing scope.
pub fn scopes_like(source: &str, missing: &str) -> Vec<String> {
    let parsed = RUST.ast_grep(source);
    let near = parsed
        .root()
        .dfs()
        .filter_map(|node| Some((scope_name(&node)?, node.start_pos().line() + 1)))
        .map(|(name, line)| {
            let alike = strsim::normalized_damerau_levenshtein(missing, &name);
            (alike, line, name)
        })
        .collect();
    closest(near, 0.5)
}

/// The best candidates with a similarity above `least` (0 to 1), as `line N: text`. Each entry of `near` holds a
/// similarity, a line number and the text.
fn closest(mut near: Vec<(f64, usize, String)>, least: f64) -> Vec<String> {
    near.sort_by(|one, other| other.0.total_cmp(&one.0).then(one.1.cmp(&other.1)));
    near.into_iter()
        .take(CANDIDATES)
        .filter(|(alike, ..)| *alike > least)
        .map(|(_, line, text)| format!("line {line}: {text}"))
        .collect()
}

/// The nodes that the scope path `inside` selects, or its first missing component.
fn scopes<'a, 'b>(
    parsed: &'a AstGrep<Doc>,
    inside: &'b [String],
) -> Result<Vec<Node<'a, Doc>>, &'b str> {
    let mut at = vec![parsed.root()];
    for wanted in inside {
        let next: Vec<_> = at
            .iter()
            .flat_map(|node| node.dfs())
            .filter(|node| scope_name(node).as_deref() == Some(wanted))
            .collect();
        if next.is_empty() {
            return Err(wanted);
        }
        at = next;
    }
    Ok(at)
}

/// The name by which a hook refers to this node as a scope, without generics; `None` if it cannot be a scope.
fn scope_name(node: &Node<'_, Doc>) -> Option<String> {
    let named = |word: &str| Some(format!("{word} {}", node.field("name")?.text()));
    match &*node.kind() {
        "function_item" => named("fn"),
        "struct_item" => named("struct"),
        "enum_item" => named("enum"),
        "mod_item" => named("mod"),
        "impl_item" => {
            let of = bare(&node.field("type")?);
            Some(match node.field("trait") {
                Some(implemented) => format!("impl {} for {of}", bare(&implemented)),
                None => format!("impl {of}"),
            })
        }
        _ => None,
    }
}

fn bare(node: &Node<'_, Doc>) -> String {
    let text = node.text();
    text.split('<').next().unwrap_or_default().to_owned()
}

fn place(found: &NodeMatch<'_, Doc>) -> Match {
    let node = found.get_node();
    Match {
        line: node.start_pos().line() + 1,
        matched: node.range(),
        statement: statement(node),
        captures: captures(found),
        function: node
            .ancestors()
            .find(|around| &*around.kind() == "function_item")
            .and_then(|around| scope_name(&around)),
        in_test_module: node.ancestors().any(|around| {
            &*around.kind() == "mod_item"
                && around
                    .prev()
                    .is_some_and(|before| before.text() == "#[cfg(test)]")
        }),
    }
}

/// The range of the innermost statement or item that contains the node, including its leading attributes.
fn statement(node: &Node<'_, Doc>) -> Range<usize> {
    let mut at = node.clone();
    while let Some(parent) = at.parent() {
        if matches!(
            &*parent.kind(),
            "block" | "declaration_list" | "source_file"
        ) {
            break;
        }
        at = parent;
    }
    let end = at.range().end;
    while let Some(before) = at.prev() {
        if &*before.kind() != "attribute_item" {
            break;
        }
        at = before;
    }
    at.range().start..end
}

fn captures(found: &NodeMatch<'_, Doc>) -> Vec<(String, String)> {
    use ast_grep_core::meta_var::MetaVariable;
    let env = found.get_env();
    let whole = found.root().root();
    let mut captures: Vec<(String, String)> = env
        .get_matched_variables()
        .filter_map(|variable| match variable {
            MetaVariable::Capture(name, _) => {
                let text = env.get_match(&name)?.text().into_owned();
                Some((format!("${name}"), text))
            }
            MetaVariable::MultiCapture(name) => {
                let nodes = env.get_multiple_matches(&name);
                let text = match (nodes.first(), nodes.last()) {
                    (Some(first), Some(last)) => whole
                        .text()
                        .get(first.range().start..last.range().end)?
                        .to_owned(),
                    _ => String::new(),
                };
                Some((format!("$$${name}"), text))
            }
            MetaVariable::Dropped(_) | MetaVariable::Multiple => None,
        })
        .collect();
    // Longest names first, so that `$AB` is not substituted as `$A` followed by `B`.
    captures.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
    captures
}

fn one_line(text: &str) -> String {
    let line: String = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(100) {
        Some((cut, _)) => format!("{}…", line.get(..cut).unwrap_or_default()),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
struct Args;
impl Store {
    fn save(&self) {
        #[cfg(unix)]
        let a = write(1, two(3))?;
        write(9, 9);
    }
}
impl Save for Store<u8> {
    fn save(&self) { write(4, 5); }
}
#[command(version, about)]
struct Cli;
";

    fn places(pattern: &str, inside: &[&str]) -> Vec<(usize, String)> {
        let inside: Vec<String> = inside.iter().map(ToString::to_string).collect();
        match Rule::new(pattern).unwrap().find(SOURCE, &inside) {
            Found::Places(places) => places
                .iter()
                .map(|place| (place.line, SOURCE[place.statement.clone()].to_owned()))
                .collect(),
            Found::NoScope(missing) => panic!("no {missing}"),
        }
    }

    #[test]
    fn a_scope_narrows_and_a_statement_takes_its_attributes() {
        assert_eq!(places("write($$$)", &[]).len(), 3);
        assert_eq!(places("write($$$)", &["impl Store"]).len(), 2);
        assert_eq!(
            places("write(1, $B)", &["impl Store", "fn save"]),
            [(
                5,
                "#[cfg(unix)]\n        let a = write(1, two(3))?;".to_owned()
            )]
        );
        assert_eq!(
            places("write($$$)", &["impl Save for Store"]),
            [(10, "write(4, 5);".to_owned())]
        );
    }

    #[test]
    fn an_attribute_can_be_found() {
        let found = Rule::new("#[command(version, about)]")
            .unwrap()
            .find(SOURCE, &[]);
        let Found::Places(places) = found else {
            panic!("{found:?}")
        };
        assert_eq!(places.len(), 1);
        assert_eq!(
            &SOURCE[places[0].matched.clone()],
            "#[command(version, about)]"
        );
    }

    #[test]
    fn missing_scopes_and_near_misses_are_reported() {
        let rule = Rule::new("wrote(4, 5)").unwrap();
        assert_eq!(
            rule.find(SOURCE, &["fn load".to_owned()]),
            Found::NoScope("fn load".to_owned())
        );
        assert_eq!(rule.candidates(SOURCE, &[])[0], "line 10: write(4, 5)");
        assert_eq!(scopes_like(SOURCE, "fn safe")[0], "line 3: fn save");
    }

    #[test]
    fn a_part_of_a_longer_name_is_not_that_name() {
        let line = |wanted: &str| {
            let source = "ManualRecovery,\nPartialSnapshot,\nPartial,\n#[get(\"/a\")]\n";
            line_with(source, &[], wanted).unwrap()
        };
        assert_eq!(line("Recovery,"), None);
        assert_eq!(line("Partial"), Some(3));
        assert_eq!(line("ManualRecovery"), Some(1));
        // Text that does not end in an identifier needs no boundary after it.
        assert_eq!(line("get(\"/a\""), Some(4));
    }

    #[test]
    fn metavariables_are_captured_by_name() {
        let rule = Rule::new("write($A, $$$REST)").unwrap();
        let Found::Places(places) = rule.find(SOURCE, &["impl Save for Store".to_owned()]) else {
            panic!("no scope")
        };
        assert_eq!(
            places[0].captures,
            [
                ("$$$REST".to_owned(), "5".to_owned()),
                ("$A".to_owned(), "4".to_owned())
            ]
        );
    }
}
