//! The part of the model that the user looks at: order, filter and cursor, and the keys that change them.

use std::cmp::Reverse;
use std::ops::{ControlFlow, Range};

use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use crate::cluster::live::listed::Listed;
use crate::cluster::live::model::Model;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sort {
    #[default]
    Activity,
    Waiters,
    Name,
}

impl Sort {
    fn next(self) -> Self {
        match self {
            Self::Activity => Self::Waiters,
            Self::Waiters => Self::Name,
            Self::Name => Self::Activity,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) sort: Sort,
    /// Only names that contain it are listed.
    pub(crate) filter: String,
    /// Keys go to the filter.
    pub(crate) typing: bool,
    /// The name whose queue is shown.
    pub(crate) opened: Option<String>,
    /// The name that the cursor follows. `None` until the user moves the cursor: until then it stays in the first line.
    kept: Option<String>,
    /// The name under the cursor.
    here: Option<String>,
    list: Scroll,
    queue: Scroll,
}

/// A cursor in a list that may change under it.
#[derive(Debug, Default)]
struct Scroll {
    cursor: usize,
    offset: usize,
    /// How far the cursor has to move, in lines and in pages.
    steps: isize,
    pages: isize,
}

impl Scroll {
    /// Moves the cursor. Returns which of `len` lines are visible, and on which of the visible ones the cursor is.
    fn settle(&mut self, len: usize, height: usize) -> (Range<usize>, usize) {
        let page = isize::try_from(height.max(1)).unwrap_or(isize::MAX);
        let by = self.steps.saturating_add(self.pages.saturating_mul(page));
        self.steps = 0;
        self.pages = 0;
        self.cursor = self.cursor.saturating_add_signed(by).min(len.saturating_sub(1));
        let last = len.saturating_sub(height);
        self.offset = self.offset.clamp((self.cursor + 1).saturating_sub(height.max(1)), self.cursor).min(last);
        (self.offset..len.min(self.offset + height), self.cursor - self.offset)
    }

    fn moves(&self) -> bool {
        (self.steps, self.pages) != (0, 0)
    }
}

impl View {
    /// Handles a key. Breaks if the user wants to quit.
    pub(crate) fn key(&mut self, key: KeyEvent) -> ControlFlow<()> {
        if key.kind == KeyEventKind::Release {
            return ControlFlow::Continue(());
        }
        match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return ControlFlow::Break(()),
            KeyCode::Enter if self.typing => self.typing = false,
            KeyCode::Esc if self.typing => {
                self.typing = false;
                self.filter.clear();
            }
            KeyCode::Backspace if self.typing => {
                self.filter.pop();
            }
            KeyCode::Char(letter) if self.typing => self.filter.push(letter),
            KeyCode::Char('q') => return ControlFlow::Break(()),
            KeyCode::Esc if self.opened.is_none() => return ControlFlow::Break(()),
            KeyCode::Esc | KeyCode::Backspace | KeyCode::Left => self.opened = None,
            KeyCode::Enter | KeyCode::Right if self.opened.is_none() => {
                self.queue = Scroll::default();
                self.opened = self.here.clone();
                self.kept = self.here.clone();
            }
            KeyCode::Char('s') => self.sort = self.sort.next(),
            KeyCode::Char('/') => {
                self.typing = true;
                self.opened = None;
            }
            code => self.scroll(code),
        }
        ControlFlow::Continue(())
    }

    fn scroll(&mut self, code: KeyCode) {
        let scroll = if self.opened.is_some() { &mut self.queue } else { &mut self.list };
        match code {
            KeyCode::Up | KeyCode::Char('k') => scroll.steps = scroll.steps.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => scroll.steps = scroll.steps.saturating_add(1),
            KeyCode::PageUp => scroll.pages = scroll.pages.saturating_sub(1),
            KeyCode::PageDown => scroll.pages = scroll.pages.saturating_add(1),
            KeyCode::Home => scroll.steps = isize::MIN,
            KeyCode::End => scroll.steps = isize::MAX,
            _ => {}
        }
    }

    /// The names that fit into `height` lines, and which of them is selected.
    pub(crate) fn names<'a>(&mut self, model: &'a Model, height: usize) -> (Vec<Listed<'a>>, usize) {
        let mut names = self.sorted(model);
        let is_kept = |listed: &Listed<'_>| Some(&*listed.name) == self.kept.as_deref();
        self.list.cursor = match names.iter().position(is_kept) {
            Some(at) => at,
            None if self.kept.is_none() => 0,
            // The name is gone: the cursor stays in its line.
            None => self.list.cursor,
        };
        let moves = self.list.moves();
        let (visible, cursor) = self.list.settle(names.len(), height);
        self.here = names.get(self.list.cursor).map(|listed| listed.name.to_string());
        if moves || self.kept.is_some() {
            self.kept = self.here.clone();
        }
        (names.drain(visible).collect(), cursor)
    }

    /// Returns which entries of a queue of `len` fit into `height` lines, and on which of them the cursor is.
    pub(crate) fn places(&mut self, len: usize, height: usize) -> (Range<usize>, usize) {
        self.queue.settle(len, height)
    }

    fn sorted<'a>(&self, model: &'a Model) -> Vec<Listed<'a>> {
        let mut names = model.listed();
        names.retain(|listed| listed.name.contains(&self.filter));
        // The names are in alphabetical order, and equals stay in that order. To count the waiters walks the queue.
        match self.sort {
            Sort::Activity => names.sort_by_cached_key(|listed| Reverse((listed.handoffs(), listed.waiting()))),
            Sort::Waiters => names.sort_by_cached_key(|listed| Reverse((listed.waiting(), listed.handoffs()))),
            Sort::Name => {}
        }
        names
    }
}
