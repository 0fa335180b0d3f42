//! Parses a CSV inventory as spreadsheets export it. The separator is detected from the header row.
//! Rows above the header are treated as titles and skipped.

use crate::builder::{ImportedDeviceListBuilder, InventoryParseResult};
use crate::column_mapping::{self, ColumnTargetDeviceField};
use csv::{ReaderBuilder, StringRecord};
use std::net::IpAddr;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// Maximum number of rows that are searched for the header.
const TITLE_ROWS_MAX: usize = 20;
const SUM_ROWS: [&str; 6] = ["total", "totals", "subtotal", "sum", "summe", "gesamt"];

pub struct CsvHeader {
    separator: u8,
    /// The header's index among the rows that the CSV reader yields.
    pub row: usize,
    cells: Vec<String>,
    name_column: usize,
}

fn rows(text: &str, separator: u8) -> impl Iterator<Item = StringRecord> {
    let mut reader = ReaderBuilder::new();
    reader.delimiter(separator).has_headers(false).flexible(true);
    // `flatten` drops no rows. Reading a row cannot fail, because the reader accepts any row length
    // and the input is valid UTF-8.
    reader.from_reader(text.as_bytes()).into_records().flatten()
}

/// Strips whitespace and spreadsheet quoting such as `="007"` from a cell.
fn clean_cell(cell: &str) -> &str {
    let cell = cell.trim();
    let unquoted = |mark: &str| cell.strip_prefix(mark)?.strip_suffix('"');
    unquoted("=\"").or_else(|| unquoted("\"").filter(|inner| !inner.contains('"'))).unwrap_or(cell)
}

impl CsvHeader {
    /// Finds the row that has a name column. If there are several, the one with the most columns
    /// wins.
    pub fn find(text: &str) -> Option<CsvHeader> {
        let candidates = SEPARATORS.into_iter().flat_map(|separator| {
            let rows = rows(text, separator).take(TITLE_ROWS_MAX).enumerate();
            rows.filter_map(move |(row, record)| CsvHeader::from_record(separator, row, &record))
        });
        candidates
            .min_by_key(|header| (std::cmp::Reverse(header.nonempty_cell_count()), header.row))
    }

    fn from_record(separator: u8, row: usize, record: &StringRecord) -> Option<CsvHeader> {
        let cells: Vec<String> = record.iter().map(|cell| clean_cell(cell).to_owned()).collect();
        if cells.iter().any(|cell| cell.parse::<IpAddr>().is_ok()) {
            return None;
        }
        let ranks = cells.iter().enumerate();
        let (_, name_column) = ranks
            .filter_map(|(at, c)| Some((column_mapping::rank_name_column_header(c)?, at)))
            .min()?;
        Some(CsvHeader { separator, row, cells, name_column })
    }

    fn nonempty_cell_count(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    /// Whether this header proves that the file is CSV rather than a host list. For example,
    /// `node,server` could be two hosts.
    pub fn proves_csv_format(&self, text: &str) -> bool {
        let before = &self.cells[..self.name_column];
        let is_of_list =
            |cell: &String| cell.starts_with('#') && cell.len() > 1 || cell.contains('=');
        if self.cells.iter().any(is_of_list) || before.iter().any(|cell| cell.contains(" #")) {
            return false;
        }
        let below = rows(text, self.separator).skip(self.row + 1).take(TITLE_ROWS_MAX);
        let widths = Vec::from_iter(below.map(|row| row.len()));
        let is_only_row = self.row == 0 && widths.is_empty();
        if !is_only_row && !widths.contains(&self.cells.len()) {
            return false;
        }
        let rank = column_mapping::rank_name_column_header(&self.cells[self.name_column]);
        let is_known = |cell: &String| {
            !matches!(ColumnTargetDeviceField::from_header(cell), ColumnTargetDeviceField::Label(_))
        };
        let has_blanks = before.iter().any(|cell| cell.contains([' ', '\t']));
        rank.is_some_and(column_mapping::is_unambiguous_name_header)
            || !has_blanks && self.cells.iter().any(is_known)
    }

    /// The field of each column. It is `None` for the name column and for columns without a header.
    fn column_fields(
        &self,
        builder: &ImportedDeviceListBuilder,
    ) -> InventoryParseResult<Vec<Option<ColumnTargetDeviceField>>> {
        let mut fields: Vec<Option<ColumnTargetDeviceField>> = Vec::new();
        for (at, cell) in self.cells.iter().enumerate() {
            let has_header = cell.contains(char::is_alphanumeric) && at != self.name_column;
            let field = has_header.then(|| ColumnTargetDeviceField::from_header(cell));
            let is_single = !matches!(
                field,
                None | Some(ColumnTargetDeviceField::Groups | ColumnTargetDeviceField::List(_))
            );
            if let Some(other) = fields.iter().position(|other| is_single && *other == field) {
                return Err(builder.error_at_line(format!(
                    "the columns `{:.63}` and `{cell:.63}` mean the same; rename one",
                    self.cells[other]
                )));
            }
            fields.push(field);
        }
        Ok(fields)
    }
}

/// The line on which a row starts. The CSV reader's position points before any empty lines above
/// the row.
fn row_start_line(text: &str, record: &StringRecord) -> usize {
    let Some(position) = record.position() else { return 1 };
    let rest = text.get(position.byte() as usize..).unwrap_or_default();
    position.line() as usize + rest.len() - rest.trim_start_matches('\n').len()
}

pub fn parse_csv_inventory(
    text: &str,
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    let form = "a table needs a header row with the column `name` or `hostname`, such as \
                name,address,bmc,rack";
    let header = CsvHeader::find(text).ok_or_else(|| builder.error_at_line(form))?;
    let mut records = rows(text, header.separator).skip(header.row);
    builder.line = records.next().map_or(1, |record| row_start_line(text, &record));
    let fields = header.column_fields(builder)?;
    for record in records {
        builder.line = row_start_line(text, &record);
        let cells: Vec<&str> = record.iter().map(clean_cell).collect();
        let is_comment = cells.first().is_some_and(|cell| cell.starts_with('#'));
        if !is_comment && cells != header.cells && cells.iter().any(|cell| !cell.is_empty()) {
            read_row(&cells, &header, &fields, builder)?;
        }
    }
    Ok(())
}

fn read_row(
    cells: &[&str],
    header: &CsvHeader,
    fields: &[Option<ColumnTargetDeviceField>],
    builder: &mut ImportedDeviceListBuilder,
) -> InventoryParseResult {
    if cells.iter().skip(fields.len()).any(|cell| !cell.is_empty()) {
        let why = "the row has more cells than the header; quote a cell that holds the separator";
        return Err(builder.error_at_line(why));
    }
    if cells
        .iter()
        .any(|cell| cell.lines().skip(1).any(|line| has_header_column_count(line, header)))
    {
        return Err(
            builder.error_at_line("a quoted cell runs on into the next rows; close its quote")
        );
    }
    let list = cells.get(header.name_column).copied().unwrap_or_default();
    if list.is_empty() {
        let column = &header.cells[header.name_column];
        return Err(
            builder.error_at_line(format!("`{column}` is empty; fill it in, or delete the row"))
        );
    }
    if SUM_ROWS.iter().any(|word| list.eq_ignore_ascii_case(word)) {
        builder.warn(format!("the row `{list}` becomes a device; if it is a sum, delete the row"));
    }
    for device in builder.expand_host_list(list)? {
        builder.get_or_add_device(&device)?;
        for (at, (cell, field)) in cells.iter().zip(fields).enumerate() {
            match field {
                _ if cell.is_empty() || at == header.name_column => {}
                Some(field) => field.set_on_device(&device, cell, builder)?,
                None => builder.warn(format!("column {} has no header and is left out", at + 1)),
            }
        }
    }
    Ok(())
}

/// Whether a line inside a quoted cell splits into as many cells as the header has. Such a line
/// suggests that an unclosed quote has swallowed the next row.
fn has_header_column_count(line: &str, header: &CsvHeader) -> bool {
    header.cells.len() > 1 && line.split(char::from(header.separator)).count() == header.cells.len()
}
