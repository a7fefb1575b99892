//! Sorts the rows of a table by one of its columns.

use std::cmp::Reverse;

use crate::problem::{Problem, ProblemKind};
use crate::table::{Cell, Table};
use crate::text::quoted;

/// Returns the name of a column in the parameter `sort`: `Stored/s (1 min)` is `stored-s`.
pub fn sort_name(column: &str) -> String {
    column.split(" (").next().unwrap_or_default().to_lowercase().replace([' ', '/', '_'], "-")
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyPart {
    Text(String),
    Number(i128),
}

/// Numbers within a text count by their values, so `broker-a/9` comes before `broker-a/10`. A word among
/// numbers, such as `unknown`, is the smallest value.
fn key_of(cell: &Cell) -> Vec<KeyPart> {
    let number = match *cell {
        Cell::Empty => return Vec::new(),
        Cell::Count(number) | Cell::Id(number) | Cell::Bytes(number) | Cell::Duration(number) => {
            number.into()
        }
        Cell::Rate(rate) => (rate * 1e6) as i128,
        Cell::Time(ms) => ms.into(),
        _ => {
            let text = cell.readable().to_lowercase();
            let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
            let texts = runs.map(|run| String::from_utf8_lossy(run).into_owned());
            return texts.map(|run| run.parse().map_or(KeyPart::Text(run), KeyPart::Number)).collect();
        }
    };
    vec![KeyPart::Number(number)]
}

impl Table {
    /// Returns the numbers of the rows in the order that `sort` names. Equal rows keep their order.
    ///
    /// # Errors
    /// The table has no such column.
    pub fn order(&self, sort: &str) -> Result<Vec<usize>, Problem> {
        let names: Vec<_> = self.columns.iter().map(|column| sort_name(column)).collect();
        let wanted = sort_name(sort.strip_prefix('-').unwrap_or(sort));
        let column = names.iter().position(|name| *name == wanted).ok_or_else(|| {
            ProblemKind::Invalid.with(format!(
                "there is no column {}: sort by {}",
                quoted(&wanted),
                names.join(", ")
            ))
        })?;
        let mut order: Vec<_> = (0..self.rows.len()).collect();
        match sort.starts_with('-') {
            true => order.sort_by_cached_key(|row| Reverse(key_of(&self.rows[*row][column]))),
            false => order.sort_by_cached_key(|row| key_of(&self.rows[*row][column])),
        }
        Ok(order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sort_by_value_also_within_text() {
        let rows = [("a/10", Cell::Rate(0.25)), ("B/1", Cell::phrase("unknown")), ("a/9", Cell::Rate(0.5))];
        let rows = rows.map(|(queue, rate)| vec![Cell::text(queue), rate]).into();
        let table = Table { columns: vec!["Queue", "Stored/s (1 min)"], rows };
        assert_eq!(table.order("QUEUE").unwrap(), [2, 0, 1]);
        assert_eq!(table.order("-stored/s").unwrap(), [2, 0, 1]);
        assert_eq!(table.order("stored-s").unwrap(), [1, 0, 2]);
        assert!(table.order("lag").unwrap_err().detail.ends_with("sort by queue, stored-s"));
    }
}
