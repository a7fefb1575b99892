//! Results as tables of typed cells. The terminal, the web UI and CSV each write a cell in their own way, so they show the same
//! columns and none of them can forget to escape one.

use crate::cluster::Severity;
use crate::messages::GetMessage;
use crate::text::{format_bytes, format_number, format_rate, one_line};
use crate::time::{format_duration, format_time};

/// Something that has a page of its own.
#[derive(Clone, Debug)]
pub enum Link {
    Broker(String),
    Topic(String),
    Group(String),
    DeadLetters(String),
    Message(GetMessage),
    User(String),
}

#[derive(Clone, Debug)]
pub enum Cell {
    Empty,
    Text(String),
    /// Text that no user has chosen. It is in the current language.
    Phrase(String),
    Link(String, Link),
    /// A state that is highlighted, as good (`None`) or with a severity.
    State(String, Option<Severity>),
    Count(u64),
    /// A number that identifies something, and so has no separators.
    Id(u64),
    Rate(f64),
    Bytes(u64),
    Duration(u64),
    Time(i64),
}

impl Cell {
    pub fn text(text: impl ToString) -> Self {
        Self::Text(text.to_string())
    }

    pub fn phrase(text: impl ToString) -> Self {
        Self::Phrase(text.to_string())
    }

    /// Returns the cell for a value that may be absent.
    pub fn of<T>(value: Option<T>, cell: impl FnOnce(T) -> Self) -> Self {
        value.map_or(Self::Empty, cell)
    }

    pub fn is_numeric(&self) -> bool {
        matches!(self, Self::Count(_) | Self::Id(_) | Self::Rate(_) | Self::Bytes(_) | Self::Duration(_))
    }

    /// Returns one line for people, without active characters.
    pub fn readable(&self) -> String {
        match self {
            Self::Empty => "-".to_owned(),
            Self::Text(text) | Self::Phrase(text) | Self::Link(text, _) | Self::State(text, _) => {
                one_line(text)
            }
            Self::Count(count) => format_number(*count),
            Self::Id(id) => id.to_string(),
            Self::Rate(rate) => format_rate(*rate),
            Self::Bytes(bytes) => format_bytes(*bytes),
            Self::Duration(ms) => format_duration(*ms),
            Self::Time(ms) => format_time(*ms),
        }
    }

    fn csv_field(&self) -> String {
        match self {
            Self::Empty => String::new(),
            Self::Count(number) | Self::Bytes(number) | Self::Duration(number) => number.to_string(),
            Self::Rate(rate) => format!("{rate:.2}"),
            other => match other.readable() {
                // A spreadsheet would run such a field as a formula.
                text if text.trim_start().starts_with(['=', '+', '-', '@']) => format!("'{text}"),
                text => text,
            },
        }
    }
}

/// A value that is shown as a row of a table, or as a list of named facts.
pub trait Row: Default {
    /// Returns each cell with the name of its column.
    fn cells(&self) -> Vec<(&'static str, Cell)>;
}

#[derive(Clone, Debug)]
pub struct Table {
    pub columns: Vec<&'static str>,
    pub rows: Vec<Vec<Cell>>,
}

impl Table {
    pub fn of<T: Row>(items: &[T]) -> Self {
        Self {
            columns: T::default().cells().into_iter().map(|(name, _)| name).collect(),
            rows: items.iter().map(|item| item.cells().into_iter().map(|(_, cell)| cell).collect()).collect(),
        }
    }

    /// Removes the columns with these names.
    pub fn without(mut self, names: &[&str]) -> Self {
        while let Some(at) = self.columns.iter().position(|column| names.contains(column)) {
            self.columns.remove(at);
            self.rows.iter_mut().for_each(|row| drop(row.remove(at)));
        }
        self
    }

    /// Replaces the cells of a column, or adds it at the end.
    pub fn with_column(mut self, name: &'static str, cells: impl Iterator<Item = Cell>) -> Self {
        let at = self.columns.iter().position(|column| *column == name);
        self.columns.extend(at.is_none().then_some(name));
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            match at {
                Some(at) => row[at] = cell,
                None => row.push(cell),
            }
        }
        self
    }

    /// Returns the columns with these names in this order, as far as the table has them.
    pub fn only(&self, names: &[&str]) -> Self {
        let kept: Vec<_> =
            names.iter().filter_map(|name| self.columns.iter().position(|column| column == name)).collect();
        Self {
            columns: kept.iter().map(|at| self.columns[*at]).collect(),
            rows: self.rows.iter().map(|row| kept.iter().map(|at| row[*at].clone()).collect()).collect(),
        }
    }

    pub fn is_numeric(&self, column: usize) -> bool {
        self.rows.iter().any(|row| row[column].is_numeric())
    }

    /// Returns the table as CSV. Sizes are in bytes, durations in ms and times in UTC.
    pub fn to_csv(&self) -> String {
        let mut writer =
            csv::WriterBuilder::new().quote_style(csv::QuoteStyle::NonNumeric).from_writer(Vec::new());
        // Writing to memory cannot fail, and all rows have the same length.
        let _ = writer.write_record(self.columns.iter().map(|column| csv_heading(column)));
        for row in &self.rows {
            let _ = writer.write_record(row.iter().map(Cell::csv_field));
        }
        String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
    }
}

/// Returns the name by which programs know a column.
fn csv_heading(column: &str) -> &str {
    match column {
        "Consumer group" | "Client group" => "Group",
        "Consumer groups" => "Groups",
        "Down" => "Absent",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_has_no_formulas_and_no_control_characters() {
        let rows = ["=1+1", " @SUM(A1)", "-2", "a,\"b\";=c", "\t=x\r\n\u{202e}"];
        let table = Table {
            columns: vec!["Tag", "Lag"],
            rows: rows.map(|tag| vec![Cell::text(tag), Cell::Count(1000)]).into(),
        };
        let lines = [
            r#""Tag","Lag""#,
            r#""'=1+1",1000"#,
            r#""' @SUM(A1)",1000"#,
            r#""'-2",1000"#,
            r#""a,""b"";=c",1000"#,
            r#""\t=x\r\n\u{202e}",1000"#,
        ];
        assert_eq!(table.to_csv().lines().collect::<Vec<_>>(), lines);
    }
}
