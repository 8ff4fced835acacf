//! The layers of the source code: a file uses files of its own layer or of lower ones, and no two files use each other.
//! No two types have the same name.
//!
//! The test reads the `use` lines and the paths in the code of `src/`. A module that only re-exports, such as
//! `session.rs`, is followed to the file that defines the item. Test modules are left out.

#[path = "architecture/conventions.rs"]
mod conventions;
#[path = "architecture/interface.rs"]
mod interface;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// From the lowest layer to the highest. A folder stands for its files.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "plain data",
        &["backoff", "clock", "error", "kind", "length", "name", "numbered", "owner", "printable", "sync", "token"],
    ),
    ("engine", &["engine"]),
    ("runtime", &["latest", "workers"]),
    ("telemetry", &["telemetry"]),
    ("connection", &["transport"]),
    ("client", &["client"]),
    ("session", &["session"]),
    ("queue", &["queue"]),
    ("guard", &["guard"]),
    ("lock", &["lock"]),
    ("registration", &["registration"]),
    ("election", &["election"]),
    ("group", &["group"]),
    ("partitions", &["partitions"]),
    ("revocation", &["revocation"]),
    ("once", &["once"]),
    ("numbers", &["numbers"]),
    ("viewer", &["viewer"]),
    ("testing", &["testing"]),
];

/// Decisions without I/O: no client, no runtime, no clock of their own.
const PURE: [&str; 8] = [
    "once::date",
    "once::dated",
    "once::status",
    "once::times",
    "partitions::assignment",
    "engine",
    "session::lease::times",
    "kind",
];
const IMPURE: [&str; 11] = [
    "tokio",
    "etcd_client",
    "fastrand",
    "getrandom",
    "Instant",
    "::now",
    ".elapsed(",
    "async",
    "thread::",
    "fs::",
    "env::",
];

/// The files of one crate: the library or the command.
struct Sources {
    /// The code of each module, without comments and test modules.
    code: BTreeMap<String, String>,
    /// For each module, the paths that its code names, each with its line.
    paths: BTreeMap<String, BTreeMap<String, usize>>,
    /// What a module re-exports: name to path.
    exports: BTreeMap<String, BTreeMap<String, String>>,
}

impl Sources {
    fn read(root: &Path, skipped: &[&str]) -> Self {
        let mut sources = Self { code: BTreeMap::new(), paths: BTreeMap::new(), exports: BTreeMap::new() };
        let mut directories = vec![root.to_path_buf()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).expect("the sources are there") {
                let path = entry.expect("it can be read").path();
                let module = path.strip_prefix(root).expect("it is below the root").with_extension("");
                let module = module.to_string_lossy().replace('/', "::");
                let is_skipped = |skipped: &&str| module == **skipped || module.starts_with(&format!("{skipped}::"));
                if skipped.iter().any(is_skipped) || module.ends_with("tests") {
                    continue;
                } else if path.is_dir() {
                    directories.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    sources.add(module, &fs::read_to_string(&path).expect("it can be read"));
                }
            }
        }
        sources
    }

    fn add(&mut self, module: String, text: &str) {
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
        let code = code.join("\n");
        let (mut paths, mut exports) = (BTreeMap::new(), BTreeMap::new());
        let mut from = 0;
        for statement in code.split_inclusive(';') {
            let line = code[..from].matches('\n').count() + 1;
            let start = statement.len() - statement.trim_start().len();
            let line = line + statement[..start].matches('\n').count();
            from += statement.len();
            let Some((before, tree)) = statement.trim_start().split_once("use ") else { continue };
            let before = before.trim_end().rsplit('\n').next().unwrap_or_default().trim();
            let tree: String = tree.trim_end_matches(';').split_whitespace().collect::<Vec<_>>().join(" ");
            let mut found = Vec::new();
            match before {
                "" => expand("", &tree, &mut found),
                visible if visible.starts_with("pub") => {
                    expand("", &tree, &mut found);
                    for path in found.drain(..) {
                        let name = path.rsplit("::").next().unwrap_or_default().to_owned();
                        exports.insert(name, path);
                    }
                }
                _ => {}
            }
            for path in found {
                paths.entry(path).or_insert(line);
            }
        }
        for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
            let end = code[at..].find(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
            let path = code[at..].split_at(end.unwrap_or(code.len() - at)).0.trim_end_matches(':');
            if code[..at].ends_with("::") || code[..at].lines().next_back().is_some_and(|line| line.contains("use ")) {
                continue;
            }
            paths.entry(path.to_owned()).or_insert(code[..at].matches('\n').count() + 1);
        }
        self.code.insert(module.clone(), code);
        self.paths.insert(module.clone(), paths);
        self.exports.insert(module, exports);
    }

    /// The module that defines what `path` names in `module`; `None` for another crate's.
    fn target(&self, module: &str, path: &str) -> Option<String> {
        let mut parts: Vec<&str> = path.split("::").collect();
        let mut base: Vec<&str> = module.split("::").collect();
        match parts[0] {
            "crate" => {
                base.clear();
                parts.remove(0);
            }
            "self" => {
                parts.remove(0);
            }
            "super" => {
                while parts.first() == Some(&"super") {
                    base.pop();
                    parts.remove(0);
                }
            }
            _ => {}
        }
        base.extend(&parts);
        let found = (1..=base.len()).rev().find(|length| self.code.contains_key(&base[..*length].join("::")))?;
        let found_module = base[..found].join("::");
        let exported = base.get(found).and_then(|name| self.exports[&found_module].get(*name));
        match exported {
            Some(path) if found_module != module => self.target(&found_module, path),
            _ => Some(found_module),
        }
    }

    /// Who uses whom, and in which line.
    fn uses(&self) -> BTreeMap<&str, BTreeMap<String, usize>> {
        let uses = self.paths.iter().map(|(module, paths)| {
            let targets = paths.iter().filter_map(|(path, line)| Some((self.target(module, path)?, *line)));
            (module.as_str(), targets.filter(|(target, _)| target != module).collect())
        });
        uses.collect()
    }

    /// Names that more than one type has, with the files. Public types are known by their paths, so they may share one.
    fn homonyms(&self) -> Vec<String> {
        let mut types: BTreeMap<&str, Vec<(&str, bool)>> = BTreeMap::new();
        for (module, code) in &self.code {
            for line in code.lines() {
                if let Some(name) = defined_type(line) {
                    types.entry(name).or_default().push((module, line.trim_start().starts_with("pub ")));
                }
            }
        }
        types.retain(|_, found| found.len() > 1 && found.iter().any(|(_, is_public)| !is_public));
        let files =
            |found: &[(&str, bool)]| found.iter().map(|(module, _)| file(module)).collect::<Vec<_>>().join(", ");
        types.iter().map(|(name, found)| format!("{name}: {}", files(found))).collect()
    }

    /// Modules that use each other in a circle, each with what it uses there.
    fn circles(&self) -> Vec<String> {
        let uses = self.uses();
        let mut left: BTreeSet<&str> = uses.keys().copied().collect();
        loop {
            let uses_none = |module: &&str| uses[module].keys().all(|target| !left.contains(target.as_str()));
            let used_by_none = |module: &&str| left.iter().all(|other| !uses[other].contains_key(*module));
            let Some(free) = left.iter().copied().find(|module| uses_none(module) || used_by_none(module)) else {
                break;
            };
            left.remove(free);
        }
        let arrows = left.iter().flat_map(|module| {
            let within = uses[module].iter().filter(|(target, _)| left.contains(target.as_str()));
            within.map(move |(target, line)| format!("{}:{line} uses {target}", file(module)))
        });
        arrows.collect()
    }
}

/// `a::{b, c::d}` is `a::b` and `a::c::d`.
fn expand(prefix: &str, tree: &str, found: &mut Vec<String>) {
    let tree = tree.trim();
    let Some((head, rest)) = tree.split_once('{') else {
        if !tree.is_empty() {
            let path = tree.split(" as ").next().unwrap_or_default().trim();
            found.push(format!("{prefix}{path}"));
        }
        return;
    };
    let rest = rest.trim_suffix('}');
    let (mut depth, mut from) = (0, 0);
    for (at, c) in rest.char_indices().chain([(rest.len(), ',')]) {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                expand(&format!("{prefix}{head}"), &rest[from..at], found);
                from = at + 1;
            }
            _ => {}
        }
    }
}

/// The name of the struct, enum, trait or alias that a line defines.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub") || word.ends_with(')'));
    // An indented `type` belongs to a trait.
    let is_type = match words.next()? {
        "struct" | "enum" | "trait" => true,
        "type" => !line.starts_with(' '),
        _ => false,
    };
    let name = words.next()?.split(|c: char| !c.is_alphanumeric()).next()?;
    is_type.then_some(name)
}

fn file(module: &str) -> String {
    format!("{}.rs", module.replace("::", "/"))
}

fn layer(module: &str) -> usize {
    let top = module.split("::").next().unwrap_or_default();
    let found = LAYERS.iter().position(|(_, files)| files.contains(&top));
    found.unwrap_or_else(|| panic!("src/{} is in no layer: add it to LAYERS", file(module)))
}

fn library() -> Sources {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    Sources::read(&source, &["bin", "guide", "lib", "engine::cases", "engine::sim"])
}

fn command() -> Sources {
    Sources::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/bin/tenure"), &["main"])
}

#[test]
fn no_file_uses_a_higher_layer() {
    let library = library();
    let mut up = Vec::new();
    for (module, targets) in library.uses() {
        for (target, line) in targets.into_iter().filter(|(target, _)| layer(target) > layer(module)) {
            up.push(format!("src/{}:{line} uses src/{}", file(module), file(&target)));
        }
    }
    assert!(library.code.len() > 40, "looked in the wrong place");
    assert!(up.is_empty(), "uses a higher layer:\n{}", up.join("\n"));
}

#[test]
fn no_files_use_each_other() {
    for (name, sources) in [("library", library()), ("command", command())] {
        let circles = sources.circles();
        assert!(circles.is_empty(), "in the {name}, these files use each other in a circle:\n{}", circles.join("\n"));
    }
}

/// Whoever searches for a name finds one thing.
#[test]
fn each_private_type_has_a_name_of_its_own() {
    for (name, sources) in [("library", library()), ("command", command())] {
        let homonyms = sources.homonyms();
        assert!(homonyms.is_empty(), "in the {name}, these types share a name:\n{}", homonyms.join("\n"));
    }
}

#[test]
fn decisions_are_made_without_io() {
    let library = library();
    let is_pure = |module: &str| PURE.iter().any(|pure| module == *pure || module.starts_with(&format!("{pure}::")));
    let mut impure = Vec::new();
    for (module, code) in library.code.iter().filter(|(module, _)| is_pure(module)) {
        // The encoding uses the client's messages, and no client.
        let is_encoding = ["engine::wire", "engine::batch"].contains(&module.as_str());
        let forbidden = IMPURE.map(|text| if is_encoding && text == "etcd_client" { "Client" } else { text });
        for (line, number) in code.lines().zip(1..) {
            for text in forbidden.iter().filter(|text| line.contains(**text)) {
                impure.push(format!("src/{}:{number} uses {text}", file(module)));
            }
        }
    }
    assert!(impure.is_empty(), "decides and does I/O:\n{}", impure.join("\n"));
}
