//! Prints results and messages, as text or as JSON.
//!
//! Other clients write names, identities and values, and a terminal obeys control characters in them. So everything is
//! escaped here. A parser still reads from the JSON exactly what etcd has.
//!
//! An output that nobody reads holds up no lock and no signal: a result is a future that can be dropped, and an event
//! or a message waits for a second at most.

use std::fmt;
use std::io::{self, ErrorKind, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ratatui::text::Span;
use serde_json::{Value, json};
use tenure::{Loss, Revocation};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::failure::{Exit, Failure, NO_READER};
use crate::printable::printable;
use crate::process::held::Hold;
use crate::stderr::{self, OUTPUT_TIMEOUT};

/// A wider cell is printed whole, and shifts the rest of its own row. Otherwise every row would be padded to it.
const MAX_COLUMN_WIDTH: usize = 200;

/// The output format.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Output {
    Text,
    Json,
}

/// What happened to a hold.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HoldEvent {
    Held,
    Released,
    Lost(Loss),
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        if json { Self::Json } else { Self::Text }
    }

    /// Prints one line of the result on standard output.
    pub(crate) async fn line(self, text: impl fmt::Display, object: &Value) -> Result<(), Failure> {
        write(self.render(text, object).into_bytes()).await
    }

    /// Prints one line on standard output, for a caller that has more to do. If nobody reads it soon, it is written
    /// later.
    pub(crate) async fn event(self, text: impl fmt::Display, object: &Value) -> Result<(), Failure> {
        timeout(OUTPUT_TIMEOUT, self.line(text, object)).await.unwrap_or(Ok(()))
    }

    /// Prints the whole result on standard output.
    pub(crate) async fn table<const N: usize>(self, table: &Table<N>) -> Result<Exit, Failure> {
        let text = match self {
            Self::Text => table.to_string(),
            Self::Json => self.render("", &Value::from(table.objects.clone())),
        };
        write(text.into_bytes()).await?;
        Ok(Exit::SUCCESS)
    }

    /// One line.
    fn render(self, text: impl fmt::Display, object: &Value) -> String {
        match self {
            Self::Text => format!("{}\n", printable(&text.to_string())),
            Self::Json => format!("{}\n", json_escapes(&object.to_string())),
        }
    }

    /// Prints a message on standard error.
    pub(crate) fn note(self, note: impl fmt::Display) {
        self.aside(format_args!("tenure: {note}"), &json!({ "event": "note", "message": note.to_string() }));
    }

    pub(crate) fn failure(self, failure: &Failure) {
        let Failure { code, message } = failure;
        if *code != NO_READER {
            let object = json!({ "event": "error", "message": message, "code": code });
            self.aside(format_args!("tenure: {message}"), &object);
        }
    }

    /// Reports on standard output what happened to a hold without a command.
    pub(crate) async fn hold(self, change: HoldEvent, hold: &Hold) {
        let (text, object) = describe(change, hold);
        // Nobody reads it: no reason to give up the hold.
        let _ = self.event(text, &object).await;
    }

    /// Reports on standard error what happened to a hold, because standard output belongs to the command. As text it
    /// reports only a loss.
    pub(crate) fn hold_aside(self, change: HoldEvent, hold: &Hold) {
        let (text, object) = describe(change, hold);
        match (self, change) {
            (Self::Json, _) => self.aside(text, &object),
            (Self::Text, HoldEvent::Lost(_)) => self.note(text),
            (Self::Text, _) => {}
        }
    }

    /// Reports on standard error that somebody asks to release the lock.
    pub(crate) fn revocation(self, hold: &Hold, asked: &Revocation) {
        let name = hold.name();
        let who = asked.identity();
        let why = asked.reason();
        let object = json!({ "event": "asked", "name": name, "identity": who, "reason": why });
        self.aside(format_args!("tenure: {name}: {who} asks you to release it: {why}"), &object);
    }

    /// Waits until a leader has to transfer to a higher priority, and reports that on standard error.
    pub(crate) async fn when_outranked(self, hold: &Hold) {
        hold.outranked().await;
        self.note(format_args!("{}: handing over to a candidate with a higher priority", hold.name()));
    }

    /// Prints one line on standard error.
    pub(crate) fn aside(self, text: impl fmt::Display, object: &Value) {
        stderr::print(self.render(text, object));
    }
}

/// Writes to standard output. If the future is dropped, the text is still written.
pub(crate) async fn write(text: Vec<u8>) -> Result<(), Failure> {
    let written = spawn_blocking(move || {
        let mut out = io::stdout().lock();
        out.write_all(&text)?;
        out.flush()
    });
    written.await.map_err(io::Error::from)?.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::new(NO_READER, error),
        _ => error.into(),
    })
}

/// Says what happened to a hold, as text and as JSON.
pub(crate) fn describe(change: HoldEvent, hold: &Hold) -> (String, Value) {
    let name = hold.name();
    let token = hold.token();
    let lease = format!("{:x}", hold.lease());
    let (event, why) = match change {
        HoldEvent::Held => ("held", None),
        HoldEvent::Released => ("released", None),
        HoldEvent::Lost(loss) => ("lost", Some(loss.to_string())),
    };
    let mut object = json!({
        "event": event, "name": name, "key": hold.key(), "token": i64::from(token), "lease": lease,
    });
    if let Hold::Number(number) = hold {
        object["number"] = number.get().into();
    }
    let mut text = format!("{event} {name} token {token} lease {lease}");
    if let Some(why) = why {
        object["reason"] = why.as_str().into();
        text = format!("{event} {name}: {why}");
    }
    (text, object)
}

/// Returns the field `value_base64`, which a value has only if it is no text. JSON has no bytes.
pub(crate) fn base64_unless_text(value: &[u8]) -> Option<String> {
    str::from_utf8(value).is_err().then(|| BASE64_STANDARD.encode(value))
}

/// Adds a field to an object, if there is a value for it.
pub(crate) fn with_field(mut object: Value, field: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some(value) = value {
        object[field] = value.into();
    }
    object
}

/// Escapes control characters that are allowed in JSON, such as U+009B.
pub(crate) fn json_escapes(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for letter in json.chars() {
        if printable(letter.encode_utf8(&mut [0; 4])).len() == letter.len_utf8() {
            escaped.push(letter);
        } else {
            escaped.extend(letter.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    escaped
}

/// Returns how many columns of a terminal a printable text takes.
pub(crate) fn width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Prints a table, or an array of objects.
pub(crate) struct Table<const N: usize> {
    head: [&'static str; N],
    rows: Vec<[String; N]>,
    objects: Vec<Value>,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(head: [&'static str; N]) -> Self {
        Self { head, rows: Vec::new(), objects: Vec::new() }
    }

    pub(crate) fn row(&mut self, row: [String; N], object: Value) {
        self.line(row);
        self.object(object);
    }

    /// Adds a row to the text alone.
    pub(crate) fn line(&mut self, row: [String; N]) {
        self.rows.push(row.map(|cell| printable(&cell).into_owned()));
    }

    /// Adds an object to the JSON alone.
    pub(crate) fn object(&mut self, object: Value) {
        self.objects.push(object);
    }
}

/// Without rows, nothing.
impl<const N: usize> fmt::Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        let head = self.head.map(str::to_owned);
        let widths: [usize; N] = std::array::from_fn(|column| {
            let cells = self.rows.iter().chain([&head]).map(|row| width(&row[column]));
            cells.filter(|width| *width <= MAX_COLUMN_WIDTH).max().unwrap_or(0)
        });
        for row in [&head].into_iter().chain(&self.rows) {
            let cells = row.iter().zip(widths).map(|(cell, column)| {
                let padding = " ".repeat(column.saturating_sub(width(cell)));
                format!("{cell}{padding}")
            });
            writeln!(f, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lines(names: &[&str]) -> Vec<String> {
        let mut table = Table::new(["NAME", "|"]);
        for name in names {
            table.line([(*name).to_owned(), "|".to_owned()]);
        }
        table.to_string().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_long_cell_makes_no_other_row_longer() {
        let long = "x".repeat(100_000);
        assert_eq!(lines(&["a", &long]), ["NAME  |", "a     |", &format!("{long}  |")]);
    }

    proptest! {
        #[test]
        fn columns_are_in_line_on_a_terminal(name in "[aé東🦀\u{301}\n]{0,6}") {
            let columns = |line: &String| line.chars().count() + line.matches(['東', '🦀']).count();
            let widths: Vec<_> = lines(&[&name]).iter().map(columns).collect();
            prop_assert_eq!(&widths, &[widths[0]; 2]);
        }
    }
}
