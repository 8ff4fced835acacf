//! Draws lines and tables. What does not fit ends with `…`, so that nobody takes a part of a number for the whole.

use std::array::from_fn;
use std::iter::once;

use ratatui::Frame;
use ratatui::layout::{Constraint, Flex, Layout, Rect};
use ratatui::style::Modifier;
use ratatui::text::{Line, Span};

use crate::output::width;

pub(super) struct Grid<'a, const N: usize> {
    /// A column with a `Length` grows with its cells.
    pub(super) widths: [Constraint; N],
    pub(super) head: [Line<'a>; N],
    pub(super) rows: Vec<[Line<'a>; N]>,
    /// The row that is selected.
    pub(super) cursor: usize,
}

impl<const N: usize> Grid<'_, N> {
    pub(super) fn draw(self, frame: &mut Frame, area: Rect) {
        let columns = self.columns(area);
        for (at, (cells, row)) in once(self.head).chain(self.rows).zip(area.rows()).enumerate() {
            if at == 0 {
                frame.buffer_mut().set_style(row, Modifier::BOLD);
            } else if at == self.cursor + 1 {
                frame.buffer_mut().set_style(row, Modifier::REVERSED);
            }
            for (cell, column) in cells.into_iter().zip(columns) {
                draw_line(frame, column.intersection(row), cell);
            }
        }
    }

    fn columns(&self, area: Rect) -> [Rect; N] {
        let needed: [u16; N] = from_fn(|column| {
            let cells = self.rows.iter().chain([&self.head]).map(|row| row[column].width());
            u16::try_from(cells.max().unwrap_or(0)).unwrap_or(u16::MAX)
        });
        let split = |widths: [Constraint; N]| Layout::horizontal(widths).flex(Flex::Start).spacing(1).areas(area);
        let widths = from_fn(|column| match self.widths[column] {
            Constraint::Length(least) => Constraint::Length(least.max(needed[column])),
            width => width,
        });
        let columns: [Rect; N] = split(widths);
        let fits = |column: usize| needed[column] <= columns[column].width;
        if (0..N).all(fits) {
            return columns;
        }
        // The room that a column does not need goes to those that are too narrow.
        split(from_fn(|column| match widths[column] {
            Constraint::Fill(_) if fits(column) => Constraint::Length(needed[column]),
            width => width,
        }))
    }
}

pub(super) fn draw_line(frame: &mut Frame, area: Rect, mut line: Line<'_>) {
    if line.width() > area.width.into() {
        let mut cut = String::new();
        for letter in line.spans.iter().flat_map(|span| span.content.chars()) {
            cut.push(letter);
            if width(&cut) >= area.width.into() {
                cut.pop();
                break;
            }
        }
        line.spans = vec![Span::raw(cut + "…")];
    }
    frame.render_widget(line, area);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_cell_is_whole_or_visibly_cut(cells in prop::array::uniform3("[0-9]{1,20}"), columns in 0..60u16) {
            let grid = Grid {
                widths: [Constraint::Fill(1), Constraint::Length(4), Constraint::Length(4)],
                head: ["A", "B", "C"].map(Line::raw),
                rows: vec![cells.clone().map(|cell| Line::raw(cell).right_aligned())],
                cursor: 0,
            };
            let mut terminal = Terminal::new(TestBackend::new(columns, 2))?;
            let drawn = terminal.draw(|frame| grid.draw(frame, frame.area()))?;
            let row: String = drawn.buffer.content[columns.into()..].iter().map(|cell| cell.symbol()).collect();
            for word in row.split_whitespace() {
                let is_right = |cell: &String| word.strip_suffix('…').map_or(cell == word, |part| cell.starts_with(part));
                prop_assert!(cells.iter().any(is_right), "{row}");
            }
            prop_assert!(columns < 44 || cells[1..].iter().all(|cell| row.contains(cell)), "{row}");
        }
    }
}
