//! Every command on a page can be typed, and every link leads somewhere.
//!
//! Documentation tests and `tests/command/guide.rs` compile the blocks of Rust. This file checks the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use tokio::time::timeout;

#[allow(dead_code, reason = "parsed, and not done")]
#[path = "../src/bin/tenure/args.rs"]
mod args;
#[allow(dead_code, reason = "parsed, and not done")]
#[path = "../src/bin/tenure/etcdctl.rs"]
mod etcdctl;
#[allow(dead_code, reason = "parsed, and not done")]
#[path = "../src/bin/tenure/failure.rs"]
mod failure;
#[allow(dead_code, reason = "parsed, and not done")]
#[path = "../src/bin/tenure/options.rs"]
mod options;
#[allow(dead_code, reason = "parsed, and not done")]
#[path = "../src/printable.rs"]
mod printable;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

struct Page {
    path: PathBuf,
    text: String,
}

/// A block between fences.
struct Block<'a> {
    language: &'a str,
    lines: Vec<&'a str>,
}

impl Page {
    fn read(path: impl AsRef<Path>) -> Self {
        let path = Path::new(ROOT).join(path);
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Self { path, text }
    }

    fn all(folder: &str) -> Vec<Self> {
        let files = fs::read_dir(Path::new(ROOT).join(folder)).expect("the folder is there");
        let files = files.map(|file| file.expect("it can be read").path());
        files.filter(|file| file.extension().is_some_and(|extension| extension == "md")).map(Self::read).collect()
    }

    fn blocks(&self) -> Vec<Block<'_>> {
        let mut blocks = Vec::new();
        let mut lines = self.text.lines();
        while let Some(line) = lines.next() {
            if let Some(language) = line.trim_start().strip_prefix("```") {
                let lines = lines.by_ref().take_while(|line| line.trim_start() != "```").collect();
                blocks.push(Block { language, lines });
            }
        }
        blocks
    }

    /// What stands between back-quotes outside of blocks.
    fn spans(&self) -> Vec<&str> {
        let prose: Vec<_> = self.text.split("```").step_by(2).collect();
        prose.into_iter().flat_map(|prose| prose.split('`').skip(1).step_by(2)).collect()
    }
}

/// What is read in the repository.
fn pages() -> Vec<Page> {
    let mut pages = Page::all("docs");
    assert!(!pages.is_empty());
    let others = ["README.md", "CONTRIBUTING.md", "SECURITY.md", "benches/README.md"];
    pages.extend(others.map(Page::read));
    pages
}

#[test]
fn every_block_is_compiled_run_or_compared() -> TestResult {
    let compiled = fs::read_to_string(Path::new(ROOT).join("src/lib.rs"))?;
    for page in pages() {
        let languages: BTreeSet<_> = page.blocks().iter().map(|block| block.language).collect();
        let path = page.path.strip_prefix(ROOT)?.display().to_string();
        for language in &languages {
            // `tests/command/` reads the manifests, and runs HAProxy.
            let known = ["rust", "rust,no_run", "sh", "text", "toml", "yaml", "ini", "haproxy"];
            assert!(known.contains(language), "{path}: ```{language}");
        }
        let rust = languages.iter().any(|language| language.starts_with("rust"));
        assert!(!rust || compiled.contains(&format!("include_str!(\"../{path}\")")), "nothing compiles {path}");
    }
    let tests = [
        "tests/changes/versions.rs",
        "tests/command/guide.rs",
        "tests/command/log_recipe.rs",
        "tests/blocks/tests/guide.rs",
    ];
    let tests = tests.map(|path| Page::read(path).text).concat();
    for page in Page::all("docs/guide") {
        let name = page.path.file_stem().ok_or("no name")?.display();
        for block in page.blocks() {
            // `tests/timing/proxy_blocks.rs` runs the configurations of the proxies. `tests/blocks` has the lines for
            // an exporter.
            assert!(
                ["rust", "sh", "toml", "nginx", "haproxy"].contains(&block.language),
                "{name}: ```{}",
                block.language
            );
        }
        for number in 1..=page.text.matches("```rust").count() {
            assert!(tests.contains(&format!("block!({name}, {number})")), "nothing compiles block {number} of {name}");
        }
    }
    Ok(())
}

/// Users copy this code into services, where `println!` and `eprintln!` panic on a full disk.
#[test]
fn code_to_copy_logs_and_does_not_print() {
    let examples = ["cron", "leader", "nightly", "ready", "service/main", "within"];
    let examples = examples.map(|name| Page::read(format!("examples/{name}.rs")));
    for page in Page::all("docs/guide").into_iter().chain(examples) {
        assert!(!page.text.contains("println!("), "{}: use `tracing`", page.path.display());
    }
}

/// rustdoc does not warn of a link to a file, which leads nowhere there.
#[test]
fn every_link_of_the_guide_is_defined_for_the_web_and_for_rustdoc() {
    let for_rustdoc = Page::read("src/guide/links.md");
    let mut unused: BTreeSet<_> = definitions(&for_rustdoc).map(|(label, _)| label).collect();
    let labels = unused.clone();
    for page in Page::all("docs/guide") {
        let path = page.path.display();
        let mut inline = page.text.split("](").skip(1);
        assert!(inline.all(|to| to.starts_with('#') || to.starts_with("http")), "{path}: an inline link to a file");
        // In `[text][label]`, the text is no label.
        let text = page.text.replace("][", "[");
        let used: BTreeSet<_> = labels.iter().copied().filter(|label| text.contains(&format!("[{label}]"))).collect();
        assert_eq!(used, definitions(&page).map(|(label, _)| label).collect(), "{path}");
        unused.retain(|label| !used.contains(label));
    }
    assert!(unused.is_empty(), "no page uses {unused:?}");
}

/// rustdoc checks the page of such a link, but not its heading.
#[test]
fn every_link_from_the_sources_to_a_heading_of_the_guide_leads_somewhere() -> TestResult {
    let sources = sources(&Path::new(ROOT).join("src"))?;
    let targets = sources.split("guide::").skip(1).filter_map(|rest| rest.split([')', '\n']).next()?.split_once('#'));
    for (page, heading) in targets {
        assert!(has_heading(&Page::read(format!("docs/guide/{page}.md")).text, heading), "{page}#{heading}");
    }
    Ok(())
}

/// The words of a command line as a shell has them, without its comment and the variables before it.
fn words(line: &str) -> Vec<String> {
    let line = line.split(" #").next().unwrap_or_default();
    let is_one_command = !line.replace("$(date -I)", "").contains(['|', ';', '&', '<', '>', '$', '`']);
    assert!(is_one_command, "more than a command: {line}");
    let script = format!("set -- {line}\nprintf '%s\\n' \"$@\"");
    let output = Command::new("sh").args(["-c", &script]).output().expect("there is a shell");
    assert!(output.status.success(), "{line}");
    let words = String::from_utf8(output.stdout).expect("text");
    let words = words.lines().map(str::to_owned);
    words.skip_while(|word| word.split_once('=').is_some_and(|(name, _)| name == name.to_uppercase())).collect()
}

/// Why a command line cannot be right.
fn flaw(line: &str) -> Option<String> {
    let words = words(line);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] => None,
        ["cargo", rest @ ..] => cargo(rest),
        ["tenure", rest @ ..] => tenure(rest),
        // `tests/command/operations.rs` runs them.
        ["etcdctl", ..] => None,
        ["etcd", flags @ ..] => etcd(flags),
        ["sudo", "apt", "install", packages @ ..] => {
            let setup = Page::read("scripts/setup").text;
            let unknown = packages.iter().find(|package| !setup.contains(&format!("apt+=({package})")));
            unknown.map(|package| format!("scripts/setup does not install {package}"))
        }
        [script, flags @ ..] if script.starts_with("scripts/") => {
            // A letter in capitals stands for what is to be filled in.
            let flags: Vec<_> = flags.iter().filter(|flag| flag.starts_with("--")).collect();
            let help = Command::new(Path::new(ROOT).join(script)).arg("--help").stdin(Stdio::null()).output();
            let Ok(help) = help else { return Some("no such script".into()) };
            let help = String::from_utf8_lossy(&help.stdout).into_owned();
            flags.iter().find(|flag| !help.contains(**flag)).map(|flag| format!("its help does not know {flag}"))
        }
        _ => Some("nobody knows this command".into()),
    }
}

/// Whether etcd takes the flags. It reads them, prints its version and ends.
fn etcd(flags: &[&str]) -> Option<String> {
    let program = env::var_os("TENURE_ETCD").unwrap_or("etcd".into());
    let output = Command::new(program).args(flags).arg("--version").output().expect("etcd is installed");
    (!output.status.success()).then(|| "etcd refuses the flags".into())
}

/// Whether the features and the example are there.
fn cargo(words: &[&str]) -> Option<String> {
    let own = words.iter().take_while(|word| **word != "--");
    let own: Vec<_> = own.flat_map(|word| word.split('=')).collect();
    // `cargo add` also names the features of other crates.
    if own.first() == Some(&"add") && !own.iter().any(|word| word.contains("tenure")) {
        return None;
    }
    let manifest = Page::read("Cargo.toml").text;
    let is_example = |path: String| Path::new(ROOT).join("examples").join(path).is_file();
    own.windows(2).find_map(|pair| match pair {
        ["--example", name] if !is_example(format!("{name}.rs")) && !is_example(format!("{name}/main.rs")) => {
            Some(format!("there is no example {name}"))
        }
        ["--features" | "-F", names] => {
            let unknown = names.split([',', ' ']).find(|name| !manifest.contains(&format!("\n{name} = [")));
            unknown.map(|name| format!("there is no feature {name}"))
        }
        _ => None,
    })
}

fn tenure(words: &[&str]) -> Option<String> {
    use clap::error::ErrorKind;
    use clap::{CommandFactory, Parser};

    // The name of a subcommand stands for it.
    if let [name] = words
        && args::Arguments::command().find_subcommand(name).is_some()
    {
        return None;
    }
    let filled = words.iter().map(|word| if *word == "TOKEN" { "7" } else { word });
    let error = args::Arguments::try_parse_from(["tenure"].into_iter().chain(filled)).err()?;
    let help = [ErrorKind::DisplayHelp, ErrorKind::DisplayVersion].contains(&error.kind());
    (!help).then(|| error.to_string())
}

#[test]
fn every_command_line_can_be_typed() {
    let mut found = 0;
    let mut wrong = Vec::new();
    let mut look = |page: &Page, line: &str| {
        found += 1;
        if let Some(flaw) = flaw(line) {
            wrong.push(format!("{}: {line}: {flaw}", page.path.display()));
        }
    };
    // `tests/command/operations.rs` runs the commands for when something is stuck.
    for page in pages().iter().filter(|page| !page.path.ends_with("troubleshooting.md")) {
        for block in page.blocks().iter().filter(|block| block.language == "sh") {
            block.lines.iter().filter(|line| !line.is_empty()).for_each(|line| look(page, line));
        }
    }
    for page in pages().into_iter().chain(Page::all("docs/guide")) {
        let typed = |span: &&str| ["cargo ", "scripts/", "tenure "].iter().any(|begin| span.starts_with(begin));
        page.spans().into_iter().filter(typed).for_each(|span| look(&page, span));
    }
    assert!(found > 30, "looked in the wrong place: {found}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Otherwise only `--help` tells that a flag exists.
#[test]
fn the_page_of_the_command_names_every_flag() {
    let page = Page::read("docs/command.md");
    let named: BTreeSet<_> = page.spans().into_iter().flat_map(|span| span.split([' ', '='])).collect();
    let command = <args::Arguments as clap::CommandFactory>::command();
    let arguments = command.get_subcommands().chain([&command]).flat_map(clap::Command::get_arguments);
    let flags = arguments.filter(|argument| !argument.is_hide_set()).filter_map(clap::Arg::get_long);
    let missing: BTreeSet<_> = flags.filter(|flag| !named.contains(format!("--{flag}").as_str())).collect();
    assert!(missing.is_empty(), "docs/command.md does not name these flags: {missing:?}");
}

#[test]
fn wrong_command_lines_are_found() {
    for line in [
        "cargo run --example nowhere",
        "cargo install --path . --features nowhere",
        "scripts/nowhere",
        "scripts/test --nowhere",
        "etcd --nowhere",
        "sudo apt install nowhere",
        "nowhere --version",
    ] {
        assert!(flaw(line).is_some(), "{line}");
    }
    for line in ["tenure nowhere", "tenure lock --nowhere name", "tenure show --json"] {
        assert!(flaw(line).is_some(), "{line}");
    }
}

/// What the demo prints, shortened: its headings and its events are those of the source.
#[test]
fn the_demo_prints_what_the_page_shows() -> TestResult {
    let sources = fs::read_dir(Path::new(ROOT).join("examples/failover"))?;
    let sources: String = sources.map(|file| fs::read_to_string(file?.path())).collect::<Result<Vec<_>, _>>()?.concat();
    let page = Page::read("docs/examples.md");
    let output: Vec<_> = page.blocks().into_iter().filter(|block| block.language == "text").collect();
    let [output] = output.as_slice() else { return Err("one block of output".into()) };
    let headings: Vec<_> = output.lines.iter().filter(|line| line.starts_with(char::is_alphabetic)).collect();
    assert!(headings.len() > 3);
    for heading in headings {
        // The last one ends with how long it took.
        let text = heading.split(|c: char| c.is_ascii_digit()).next().unwrap_or_default();
        assert!(sources.contains(text), "the demo has no heading {heading:?}");
    }
    Ok(())
}

/// The lines for Cargo.toml, in a package beside this one. `cargo tree` looks at the crates of this platform only:
/// those are there, since this program is built from them.
#[tokio::test]
async fn the_dependencies_that_the_readme_shows_are_a_manifest() -> TestResult {
    let readme = Page::read("README.md");
    let block = readme.blocks().into_iter().find(|block| block.language == "toml").ok_or("no block")?;
    let lines = block.lines.join("\n").replace("../tenure", ROOT);
    let dir = tempfile::tempdir()?;
    fs::create_dir(dir.path().join("src"))?;
    fs::write(dir.path().join("src/main.rs"), "fn main() {}")?;
    let package = "[package]\nname = \"service\"\nversion = \"0.1.0\"\nedition = \"2024\"\n[workspace]\n";
    fs::write(dir.path().join("Cargo.toml"), format!("{package}{lines}\n"))?;
    fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.path().join("Cargo.lock"))?;
    let mut cargo = tokio::process::Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline"]).current_dir(dir.path()).kill_on_drop(true);
    let output = timeout(Duration::from_secs(60), cargo.output()).await??;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// As a submodule does. Cargo makes the crate and its dependencies by path members, and refuses a second workspace.
#[tokio::test]
async fn the_crate_can_lie_inside_the_workspace_of_a_user() -> TestResult {
    let dir = tempfile::tempdir()?;
    std::os::unix::fs::symlink(ROOT, dir.path().join("tenure"))?;
    fs::create_dir(dir.path().join("src"))?;
    fs::write(dir.path().join("src/main.rs"), "fn main() {}")?;
    let manifest = r#"
        workspace = {}
        package = { name = "service", edition = "2024" }
        dependencies.tenure.path = "tenure"
    "#;
    fs::write(dir.path().join("Cargo.toml"), manifest)?;
    fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.path().join("Cargo.lock"))?;

    let mut cargo = tokio::process::Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline"]).current_dir(dir.path()).kill_on_drop(true);
    let output = timeout(Duration::from_secs(60), cargo.output()).await??;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // A workspace can have only one version of a native library, and that is the user's choice.
    assert!(!fs::read_to_string(dir.path().join("Cargo.lock"))?.contains("libsqlite3-sys"));
    Ok(())
}

#[test]
fn every_link_leads_somewhere() -> TestResult {
    let mut found = 0;
    for page in pages().into_iter().chain(Page::all("docs/guide")) {
        let inline = page.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in inline.chain(definitions(&page).map(|(_, to)| to)).filter(|to| !to.starts_with("http")) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let path = page.path.parent().ok_or("no folder")?.join(file);
            let path = if file.is_empty() { &page.path } else { &path };
            let there = path.exists() && (heading.is_empty() || has_heading(&fs::read_to_string(path)?, heading));
            found += 1;
            assert!(there, "{}: {target} leads nowhere", page.path.display());
        }
    }
    assert!(found > 30, "looked in the wrong place: {found}");
    Ok(())
}

#[test]
fn the_readme_links_to_readable_files_of_the_package() {
    let (readme, manifest) = (Page::read("README.md"), Page::read("Cargo.toml"));
    let excluded = manifest.text.split("\nexclude = [").nth(1).and_then(|rest| rest.split(']').next());
    for path in excluded.expect("there is a list").split('"').skip(1).step_by(2) {
        assert!(!readme.text.contains(&format!("]({path}")), "README.md links to {path}");
    }
}

/// A new measurement must not leave the old figures in the README.
#[test]
fn the_figures_of_the_readme_are_rows_of_the_page_on_speed() {
    let readme = Page::read("README.md");
    let speed = Page::read("docs/performance.md");
    let (_, comparison) = readme.text.split_once("## How it compares").expect("the README has that section");
    let is_row = |line: &&str| line.starts_with('|');
    let rows: Vec<_> = comparison.lines().skip_while(|line| !is_row(line)).take_while(is_row).collect();
    assert!(rows.len() > 2, "looked in the wrong place: {rows:?}");
    for row in rows {
        assert!(speed.text.contains(row), "docs/performance.md has no row {row}");
    }
}

/// `[label]: target`
fn definitions(page: &Page) -> impl Iterator<Item = (&str, &str)> {
    page.text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")).filter(|(_, to)| !to.contains(' '))
}

fn has_heading(text: &str, heading: &str) -> bool {
    text.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
}

fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches(['#', ' ']).to_lowercase();
    words.replace(' ', "-").chars().filter(|c| c.is_alphanumeric() || *c == '-').collect()
}

fn is_function(name: &str, sources: &str) -> bool {
    let starts = ["pub fn", "pub async fn"].map(|start| format!("{start} {name}"));
    starts.iter().any(|start| ["(", "<"].iter().any(|end| sources.contains(&format!("{start}{end}"))))
}

/// `session.mutex(name).lock()` names two functions.
#[test]
fn every_call_to_choose_from_is_a_public_function() -> TestResult {
    let sources = sources(&Path::new(ROOT).join("src"))?;
    let page = Page::read("docs/guide/choosing.md");
    let ends = page.spans().into_iter().flat_map(|span| span.match_indices('(').map(move |(at, _)| &span[..at]));
    let calls: BTreeSet<_> =
        ends.filter_map(|before| before.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next()).collect();
    assert!(calls.len() > 10, "looked in the wrong place: {calls:?}");
    let missing: Vec<_> = calls.into_iter().filter(|call| !is_function(call, &sources)).collect();
    assert!(missing.is_empty(), "not in the crate: {missing:?}");
    Ok(())
}

/// All of them, one after the other.
fn sources(folder: &Path) -> TestResult<String> {
    let mut all = String::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            all.push_str(&sources(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "md") {
            all.push_str(&fs::read_to_string(&path)?);
        }
    }
    Ok(all)
}

/// The page leads a newcomer through the code, so it has to follow every move.
#[test]
fn the_architecture_page_names_files_and_functions_that_exist() -> TestResult {
    let root = Path::new(ROOT);
    let sources = sources(&root.join("src"))?;
    let page = Page::read("docs/architecture.md");
    let mut found = 0;
    for span in page.spans() {
        let is_there = if span.ends_with(".rs") || span.ends_with('/') {
            root.join(span).exists() || root.join("src").join(span).exists()
        } else if let Some((_, function)) = span.split_once("::") {
            sources.contains(&format!("fn {function}"))
        } else {
            continue;
        };
        found += 1;
        assert!(is_there, "docs/architecture.md: there is no {span}");
    }
    assert!(found > 30, "looked in the wrong place: {found}");
    Ok(())
}

/// Whoever reads about an item learns which example shows it.
#[test]
fn the_documentation_names_every_example() -> TestResult {
    let sources = sources(&Path::new(ROOT).join("src"))? + &sources(&Path::new(ROOT).join("docs/guide"))?;
    for file in fs::read_dir(Path::new(ROOT).join("examples"))? {
        let name = file?.path().file_stem().and_then(|name| name.to_str()).ok_or("no name")?.to_owned();
        assert!(
            name == "common" || name == "demo" || sources.contains(&format!("--example {name}`")),
            "no page names {name}"
        );
    }
    Ok(())
}
