//! Human-readable tables, fitted to the terminal's width.

use comfy_table::{ContentArrangement, Table, presets};

/// The table width when the output is not a terminal. It is narrow enough for an email or a ticket.
const DEFAULT_WIDTH: u16 = 120;
/// The minimum table width. A narrower table would leave no room for text next to the first column.
const MIN_WIDTH: u16 = 40;

/// The output width in columns.
pub(crate) fn output_width() -> u16 {
    let terminal = terminal_size::terminal_size().map(|(width, _)| width.0);
    terminal.unwrap_or(DEFAULT_WIDTH).max(MIN_WIDTH)
}

/// Renders a table with an optional header, wrapping long cells to fit `width`.
pub(crate) fn render_rows<I, R>(head: &[&str], rows: I, width: u16) -> String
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

/// Replaces control characters, which would break the layout.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_cells_wrap_and_control_characters_are_removed() {
        let long = "a word ".repeat(2000) + "\u{1b}[2J\r";
        let text = render_rows(&["what", "why"], [["x".to_owned(), long]], 60);
        assert!(
            text.lines().all(|line| line.chars().count() <= 60),
            "{text}"
        );
        assert!(!text.contains(['\u{1b}', '\r']));
        assert!(text.starts_with("WHAT  WHY\n"), "{text}");
    }
}
