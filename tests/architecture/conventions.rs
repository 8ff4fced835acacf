//! Rules for the source code that no compiler checks.

use std::fs;
use std::path::{Path, PathBuf};

/// So that a file can be read in one sitting. Comments, empty lines and tests do not count.
const MOST_LINES_OF_CODE: usize = 350;

/// Whoever puts a future into a `select!` has to know what dropping it does, and looks for it under one heading.
#[test]
fn every_public_async_function_says_what_dropping_it_does() {
    let mut missing = Vec::new();
    let mut found = 0;
    for (path, text) in sources() {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| is_async(line)) {
            found += 1;
            let above = lines[..at].iter().rev().take_while(|line| line.starts_with("///") || line.starts_with("#["));
            if !above.into_iter().any(|line| *line == "/// # Cancel safety") {
                missing.push(format!("{}:{}: {line}", path.display(), at + 1));
            }
        }
    }
    assert!(found > 10, "looked in the wrong place");
    assert!(missing.is_empty(), "without `# Cancel safety`:\n{}", missing.join("\n"));
}

/// `run` and `try_run` of an election do something before they return their futures.
fn is_async(line: &str) -> bool {
    ["pub async fn ", "pub fn run<", "pub fn try_run<"].iter().any(|start| line.starts_with(start))
}

/// Two spellings would make half of the answers impossible to find.
#[test]
fn the_heading_is_spelled_in_one_way() {
    for (path, text) in sources() {
        for (at, line) in text.lines().enumerate() {
            let line = line.trim();
            let heading = line.trim_start_matches(['/', '!', ' ']).to_lowercase();
            let heading = heading.strip_prefix('#').map(|heading| heading.trim_start_matches(['#', ' ']));
            if heading.is_some_and(|heading| heading.starts_with("cancel")) {
                assert_eq!(line, "/// # Cancel safety", "{}:{}", path.display(), at + 1);
            }
        }
    }
}

/// A member answers such a read from its own state, however old that is. No test with one member would notice.
#[test]
fn no_read_is_serializable() {
    for (path, text) in sources() {
        assert!(!text.contains("with_serializable"), "{}", path.display());
    }
}

#[test]
fn no_file_has_too_much_code() {
    let mut long = Vec::new();
    for (path, text) in sources() {
        let lines = lines_of_code(&text);
        if lines > MOST_LINES_OF_CODE && !path.ends_with("tests.rs") {
            long.push(format!("{}: {lines}", path.display()));
        }
    }
    assert!(long.is_empty(), "more than {MOST_LINES_OF_CODE} lines of code:\n{}", long.join("\n"));
}

fn lines_of_code(text: &str) -> usize {
    let before_tests = text.lines().take_while(|line| *line != "mod tests {");
    before_tests.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

/// All source files, from the root of the repository.
fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut dirs = vec![root.join("src")];
    let mut found = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("the sources are there") {
            let path = entry.expect("it can be read").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("it can be read");
                found.push((path.strip_prefix(root).expect("it is below").to_path_buf(), text));
            }
        }
    }
    found.sort();
    found
}
