//! Draws the visible part of the model.

use std::time::{Duration, Instant, SystemTime};

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::cells::{Grid, draw_line};
use super::view::{Sort, View};
use crate::cluster::jobs::JobReport;
use crate::cluster::live::listed::Listed;
use crate::cluster::live::model::Model;
use crate::cluster::queues::Place;
use crate::printable::printable;

/// How many holders are named at most.
const MAX_NAMED_HOLDERS: usize = 12;

/// What does not change between two drawings.
pub(crate) struct Screen {
    /// The names that are shown, and the address of etcd.
    pub(crate) title: String,
    pub(crate) colour: bool,
}

/// The state at the time of the drawing.
pub(crate) struct Now<'a> {
    pub(crate) wall: SystemTime,
    pub(crate) instant: Instant,
    /// If etcd cannot be reached: why, and since when.
    pub(crate) away: Option<&'a (String, Instant)>,
}

impl Screen {
    /// Draws the screen. Returns the leases that are visible.
    pub(crate) fn draw(&self, frame: &mut Frame, model: &Model, view: &mut View, now: &Now) -> Vec<i64> {
        let [head, body, foot] =
            Layout::vertical([Constraint::Length(1), Constraint::Min(0), Constraint::Length(1)]).areas(frame.area());
        self.head(frame, head, model);
        let leases = match view.opened.clone() {
            Some(name) => self.queue(frame, body, &name, model, view, now),
            None => self.names(frame, body, model, view, now),
        };
        self.foot(frame, foot, view, now);
        leases
    }

    fn head(&self, frame: &mut Frame, area: Rect, model: &Model) {
        let mut names = 0;
        let mut held = 0;
        let mut waiting = 0;
        let mut handoffs = 0;
        for listed in model.listed() {
            names += 1;
            held += usize::from(listed.holding() > 0);
            waiting += listed.waiting();
            handoffs += listed.handoffs();
        }
        let rate = model.rate(handoffs);
        let figures = format!("{names} names, {held} held, {waiting} waiting, {rate:.1} hand-offs/s");
        let width = u16::try_from(figures.len()).unwrap_or(u16::MAX);
        let [left, right] = Layout::horizontal([Constraint::Min(0), Constraint::Length(width)]).spacing(1).areas(area);
        draw_line(frame, left, Line::styled(&*self.title, Modifier::BOLD));
        draw_line(frame, right, Line::raw(figures));
    }

    fn names(&self, frame: &mut Frame, area: Rect, model: &Model, view: &mut View, now: &Now) -> Vec<i64> {
        let (names, cursor) = view.names(model, lines(area));
        let rows = names.iter().map(|listed| {
            let holder = listed.holders().next();
            let by = listed.held_by(&model.sessions, MAX_NAMED_HOLDERS);
            let rate = model.rate(listed.handoffs());
            [
                Line::raw(printable(&listed.name)),
                Line::raw(listed.kind()),
                right(listed.holding().to_string()),
                right(listed.waiting().to_string()),
                self.holder(if by.is_empty() { "-".to_owned() } else { by }, holder.is_some()),
                right(holder.map_or_else(dash, |place| age(place, now))),
                right(holder.map_or_else(dash, |place| left(place, model).map_or_else(dash, |(_, left)| left))),
                right(if rate > 0.0 { format!("{rate:.1}") } else { dash() }),
            ]
        });

        let sorted = |column| if view.sort == column { Modifier::UNDERLINED } else { Modifier::empty() };
        let head = [
            Line::raw("NAME").style(sorted(Sort::Name)),
            Line::raw("KIND"),
            right("HOLD".into()),
            right("WAIT".into()).style(sorted(Sort::Waiters)),
            Line::raw("HELD BY"),
            right("AGE".into()),
            right("LEASE".into()),
            right("H-OFF/S".into()).style(sorted(Sort::Activity)),
        ];
        let widths = [
            Constraint::Fill(5),
            Constraint::Length(9),
            Constraint::Length(4),
            Constraint::Length(4),
            Constraint::Fill(4),
            Constraint::Length(6),
            Constraint::Length(5),
            Constraint::Length(7),
        ];
        Grid { widths, head, rows: rows.collect(), cursor }.draw(frame, area);

        // The caller asks etcd only for the leases that are on the screen.
        names.iter().filter_map(|listed| listed.holders().next()).map(|place| place.waiter.lease()).collect()
    }

    fn queue(&self, frame: &mut Frame, area: Rect, name: &str, model: &Model, view: &mut View, now: &Now) -> Vec<i64> {
        let listed = model.listed().into_iter().find(|listed| listed.name == name);
        let facts = model.job(name).as_ref().map_or_default(JobReport::lines);
        let height = u16::try_from(facts.len()).unwrap_or(u16::MAX);
        let [title, job, area] =
            Layout::vertical([Constraint::Length(1), Constraint::Length(height), Constraint::Min(0)]).areas(area);
        for (fact, line) in facts.iter().zip(job.rows()) {
            draw_line(frame, line, Line::raw(printable(fact)));
        }

        let places: Vec<&Place> = listed.iter().flat_map(Listed::contenders).collect();
        let (visible, cursor) = view.places(places.len(), lines(area));
        let state = match &listed {
            Some(listed) => {
                let holding = listed.holding();
                let waiting = listed.waiting();
                let rate = model.rate(listed.handoffs());
                let state = listed.occupancy().unwrap_or_else(|| format!("{holding} hold, {waiting} wait"));
                format!("{state}, {rate:.1} hand-offs/s")
            }
            None => "nobody holds it and nobody waits".to_owned(),
        };
        draw_line(frame, title, Line::raw(format!("{}: {state}", printable(name))));

        let rows = places[visible.clone()].iter().enumerate().map(|(at, place)| {
            let lease = left(place, model).map_or_else(dash, |(granted, left)| format!("{left} of {granted}"));
            [
                right((visible.start + at).to_string()),
                Line::raw(if place.holds { "*" } else { "" }),
                self.holder(model.sessions.label(place).to_owned(), place.holds),
                Line::raw(printable(&model.sessions.request(place)).into_owned()),
                right(place.waiter.token().to_string()),
                right(age(place, now)),
                right(lease),
                Line::raw(
                    printable(place.removal().as_deref().or(place.value.as_deref()).unwrap_or_default()).into_owned(),
                ),
            ]
        });

        let head = [
            right("#".into()),
            Line::raw(""),
            Line::raw("IDENTITY"),
            Line::raw("KIND"),
            right("TOKEN".into()),
            right("AGE".into()),
            right("LEASE".into()),
            Line::raw("VALUE"),
        ];
        let widths = [
            Constraint::Length(4),
            Constraint::Length(1),
            Constraint::Fill(4),
            Constraint::Length(13),
            Constraint::Length(9),
            Constraint::Length(6),
            Constraint::Length(14),
            Constraint::Fill(3),
        ];
        Grid { widths, head, rows: rows.collect(), cursor }.draw(frame, area);

        places[visible].iter().map(|place| place.waiter.lease()).collect()
    }

    fn foot(&self, frame: &mut Frame, area: Rect, view: &View, now: &Now) {
        let line = if let Some((why, since)) = now.away {
            let time = brief(now.instant.duration_since(*since));
            let line = Line::raw(format!("away for {time}, trying again: {}", printable(why)));
            let warning = Style::new().add_modifier(Modifier::BOLD | Modifier::REVERSED);
            line.style(if self.colour { warning.fg(Color::Red) } else { warning })
        } else if view.typing {
            Line::from(vec![Span::raw("filter: "), Span::raw(&*view.filter), Span::styled(" ", Modifier::REVERSED)])
        } else if view.opened.is_some() {
            Line::raw("q quit  Esc back  arrows scroll")
        } else {
            let sort = match view.sort {
                Sort::Activity => "activity",
                Sort::Waiters => "waiters",
                Sort::Name => "name",
            };
            let filter = if view.filter.is_empty() { String::new() } else { format!(": {}", view.filter) };
            Line::raw(format!("q quit  s sort: {sort}  / filter{filter}  Enter open"))
        };
        draw_line(frame, area, line);
    }

    fn holder(&self, text: String, holds: bool) -> Line<'static> {
        let cell = Line::raw(printable(&text).into_owned());
        if holds && self.colour { cell.style(Color::Green) } else { cell }
    }
}

/// How many rows fit below the head of a table.
fn lines(area: Rect) -> usize {
    usize::from(area.height.saturating_sub(1))
}

fn right(text: String) -> Line<'static> {
    Line::from(text).right_aligned()
}

fn dash() -> String {
    "-".to_owned()
}

fn age(place: &Place, now: &Now) -> String {
    let age = place.waiter.since().map(|since| now.wall.duration_since(since).unwrap_or_default());
    age.map_or_else(dash, brief)
}

/// The TTL of its lease, and the time left.
fn left(place: &Place, model: &Model) -> Option<(String, String)> {
    model.lease(place.waiter.lease()).map(|(granted, left)| (brief(granted), brief(left)))
}

/// In six characters at most, below a hundred days.
fn brief(time: Duration) -> String {
    let seconds = time.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3_600, seconds / 86_400);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{minutes}m{:02}s", seconds % 60),
        3_600..86_400 => format!("{hours}h{:02}m", minutes % 60),
        _ => format!("{days}d{:02}h", hours % 24),
    }
}
