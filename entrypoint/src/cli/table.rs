//! Tables for people: aligned, as wide as the terminal, coloured only there. Everything that they show can be had
//! as JSON as well.

use std::io::IsTerminal;

use comfy_table::{ContentArrangement, Table, presets};
use planner::alarms::Severity;

/// Where there is no terminal: what a mail or a ticket takes.
const USUAL: u16 = 120;
/// A word beside it has to fit.
const NARROWEST: u16 = 40;

/// How wide what we print may be.
pub(crate) fn width() -> u16 {
    let terminal = terminal_size::terminal_size().map(|(width, _)| width.0);
    terminal.unwrap_or(USUAL).max(NARROWEST)
}

/// Rows under a head; long cells are broken into lines.
pub(crate) fn rows<I, R>(head: &[&str], rows: I, width: u16) -> String
where
    I: IntoIterator<Item = R>,
    R: IntoIterator<Item = String>,
{
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_width(width);
    if !head.is_empty() {
        table.set_header(head.iter().map(|name| name.to_uppercase()));
    }
    for row in rows {
        table.add_row(row.into_iter().map(|cell| one_line(&cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
}

/// A user's text may hold what moves a cursor.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// The word for a severity, red or yellow on a terminal.
pub(crate) fn severity(severity: Severity) -> String {
    let (word, colour) = match severity {
        Severity::Critical => ("ALARM", 31),
        Severity::Warning => ("WARNING", 33),
    };
    match std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        true => format!("\u{1b}[1;{colour}m{word}\u{1b}[0m"),
        false => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_is_wider_than_the_terminal_and_nothing_moves_the_cursor() {
        let long = "a word ".repeat(2000) + "\u{1b}[2J\r";
        let text = rows(&["what", "why"], [["x".to_owned(), long]], 60);
        assert!(
            text.lines().all(|line| line.chars().count() <= 60),
            "{text}"
        );
        assert!(!text.contains(['\u{1b}', '\r']));
        assert!(text.starts_with("WHAT  WHY\n"), "{text}");
    }
}
