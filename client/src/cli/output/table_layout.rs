//! Fits a table to the terminal without splitting a name.

/// A cell up to this length, such as a time, stays on one line. No text gets a narrower column.
/// The second length, that of a date, is for a table that does not fit otherwise.
const SHORT_CHARS: [usize; 2] = [19, 10];
const PADDING: usize = 2;

fn narrowest(cell: &str, short: usize) -> usize {
    // JSON and values that are cut already are no names.
    let names = cell.split(' ').filter(|word| !word.contains(['"', '…']));
    let longest = names.map(|word| word.chars().count()).max().unwrap_or(0);
    longest.max(cell.chars().count().min(short))
}

/// The width of each column with its padding, or `None` if the table cannot fit. The last column
/// gives way first, because it has the free text, and then the widest.
pub(super) fn column_widths(full: &[u16], rows: &[Vec<String>], width: u16) -> Option<Vec<usize>> {
    SHORT_CHARS.into_iter().find_map(|short| fit(full, rows, width, short))
}

fn fit(full: &[u16], rows: &[Vec<String>], width: u16, short: usize) -> Option<Vec<usize>> {
    let mut widths = Vec::from_iter(full.iter().map(|it| usize::from(*it) + PADDING));
    // The last column's right padding is not printed.
    let mut excess = widths.iter().sum::<usize>().saturating_sub(usize::from(width) + 1);
    let mut order = Vec::from_iter(0..widths.len());
    order.sort_by_key(|at| (at + 1 == widths.len(), widths[*at]));
    for at in order.into_iter().rev() {
        let least =
            rows.iter().filter_map(|row| row.get(at)).map(|cell| narrowest(cell, short)).max();
        let given = widths[at].saturating_sub(least.unwrap_or(0) + PADDING).min(excess);
        widths[at] -= given;
        excess -= given;
    }
    (excess == 0).then_some(widths)
}

/// Breaks a text at its spaces. A longer word gets a line of its own.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut().filter(|line| line.chars().count() + word.chars().count() < width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}
