//! What every call promises that waits, runs work or returns a stream. The promises are the rows of a table, and the
//! calls are its columns. Run with `--show-output` to see each cell, and why some do not apply.

#[path = "../common/mod.rs"]
mod common;

mod arguments;
mod blocking;
mod calls;
mod cases;
mod logging;
mod long_names;
mod stage;
mod threads;
mod trying;
mod waiting;
mod working;
