//! `tests/interface/api.txt` has the public functions of the sources. The table in `tests/promises/` rests on that.
//!
//! This compares their names, and whether they are `async`. `scripts/check --all` compares whole signatures, with a
//! tool that takes minutes to build.

use std::collections::BTreeSet;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Function<'a> {
    /// The type of a method.
    owner: Option<&'a str>,
    name: &'a str,
    is_async: bool,
}

#[test]
fn the_list_of_the_public_interface_has_the_functions_of_the_sources() {
    let library = crate::library();
    let defined: BTreeSet<_> = library.code.values().flat_map(|code| defined(code)).collect();
    let listed = listed(include_str!("../interface/api.txt"));
    assert!(defined.len() > 200, "looked in the wrong place");
    let changed: Vec<_> = defined.symmetric_difference(&listed).collect();
    assert!(changed.is_empty(), "run `scripts/check --all`, which rewrites tests/interface/api.txt: {changed:#?}");
}

/// The lint `unreachable_pub` makes sure that users can reach each `pub fn`.
fn defined(code: &str) -> Vec<Function<'_>> {
    let mut functions = Vec::new();
    let mut owner = None;
    let mut is_hidden = false;
    for line in code.lines() {
        if line.starts_with("impl") {
            let after_generics = if line.starts_with("impl<") { "> " } else { " " };
            owner = line.split_once(after_generics).map(|(_, rest)| first_word(rest));
        } else if line == "}" {
            owner = None;
        }
        let line = line.trim_start();
        if let Some((is_async, rest)) = public_function(line).filter(|_| !is_hidden) {
            functions.push(Function { owner, name: first_word(rest), is_async });
        }
        is_hidden = line == "#[doc(hidden)]" || is_hidden && line.starts_with("#[");
    }
    functions
}

/// Leaves out the methods of traits, which have no `pub` in the sources.
fn listed(api: &str) -> BTreeSet<Function<'_>> {
    let mut functions = BTreeSet::new();
    let mut is_of_trait = false;
    for line in api.lines() {
        if line.starts_with("impl") || line.starts_with("pub trait") {
            is_of_trait = line.contains(" for ") || line.starts_with("pub trait");
        }
        let Some((is_async, path)) = public_function(line) else { continue };
        let Some(path) = path.strip_prefix("tenure::") else { continue };
        let path = path.trim_start_matches("testing::");
        if path.starts_with(char::is_lowercase) {
            functions.insert(Function { owner: None, name: first_word(path), is_async });
        } else if !is_of_trait {
            let (owner, method) = path.split_once("::").expect("a method follows its type");
            functions.insert(Function { owner: Some(first_word(owner)), name: first_word(method), is_async });
        }
    }
    functions
}

/// Returns whether the function is `async`, and the text after `fn`.
fn public_function(line: &str) -> Option<(bool, &str)> {
    let (qualifiers, rest) = line.strip_prefix("pub ")?.split_once("fn ")?;
    Some((qualifiers.contains("async"), rest))
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}
