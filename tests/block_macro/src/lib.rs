//! Puts a block of the guide into a test. A documentation test would need hidden lines, which only rustdoc hides.

use std::fs;

use proc_macro::TokenStream;

/// `block!(locks, 2)` stands for the second block of Rust in `docs/guide/locks.md`. The block sees the variables before
/// it, and the code after it sees those of the block.
#[proc_macro]
pub fn block(input: TokenStream) -> TokenStream {
    let words: Vec<_> = input.into_iter().map(|word| word.to_string()).collect();
    let [page, _comma, number] = words.as_slice() else { panic!("expected a page and a number") };
    let number = number.parse().expect("the second argument is a number");
    let path = format!("{}/../../docs/guide/{page}.md", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).expect("the page exists");
    let rest = text.split("```rust").nth(number).expect("the page has so many blocks");
    let (code, _) = rest.split_once("```").expect("the block ends");
    // `include_str` makes cargo build the test again when the page changes.
    format!("const _: &str = include_str!({path:?}); {code}").parse().expect("the block is Rust")
}
