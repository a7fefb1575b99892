//! Tables, whose headings are links that sort them. A list comes sorted from its operation, and any other table is sorted here.
//!
//! A table never scrolls sideways. If its columns do not fit, the style sheet shows each row as a card.

use maud::{Html, Output, ToHtml, html};
use raftmq_api::language::heading;
use raftmq_api::sorting::sort_name;
use raftmq_api::table::{Cell, Table};
use raftmq_api::tr;

use crate::visit::Visit;
use crate::widgets::cell;

/// A table shows this many characters of a text.
const CELL_CHARS_MAX: usize = 400;

type OfRow<'a, T> = Option<Box<dyn Fn(usize) -> T + 'a>>;

pub(crate) struct TableView<'a> {
    /// `None` if the order is fixed.
    visit: Option<&'a Visit>,
    /// Names the rows in the plural.
    name: String,
    table: &'a Table,
    controls: OfRow<'a, Html>,
    /// The column whose cells open their rows.
    opener: &'static str,
    details: OfRow<'a, Html>,
    keys: OfRow<'a, String>,
}

/// Returns a table whose order is fixed. `name` names its rows in the plural.
pub(crate) fn fixed_table(name: String, table: &Table) -> TableView<'_> {
    TableView { visit: None, name, table, controls: None, opener: "", details: None, keys: None }
}

fn non_empty(html: Html) -> Option<Html> {
    let text = html.into_string();
    (!text.is_empty()).then(|| Html::from_already_escaped(text))
}

impl Visit {
    /// Like [`fixed_table`], for a table that the visitor can sort.
    pub(crate) fn table<'a>(&'a self, name: String, table: &'a Table) -> TableView<'a> {
        TableView { visit: Some(self), ..fixed_table(name, table) }
    }

    fn sorting_heading(&self, table: &Table, column: usize, class: Option<&str>) -> Html {
        let ascending = sort_name(table.columns[column]);
        let descending = format!("-{ascending}");
        let has_amounts =
            class.is_some() || table.rows.iter().any(|row| matches!(row[column], Cell::Time(_)));
        let (state, next) = match self.sort.as_deref().map(sort_name) {
            Some(sort) if sort == ascending => (Some("ascending"), descending),
            Some(sort) if sort == descending => (Some("descending"), ascending),
            _ => (None, if has_amounts { descending } else { ascending }),
        };
        let url = self.url_with(&["sort", "after"], &[("sort", &next)]);
        html! { th scope="col" class=[class] aria-sort=[state] { a href=(url) { (heading(table.columns[column])) } } }
    }
}

impl<'a> TableView<'a> {
    /// Adds a last column with the controls of each row. The column is left out if no row has any.
    pub(crate) fn controls(self, controls: impl Fn(usize) -> Html + 'a) -> Self {
        Self { controls: Some(Box::new(controls)), ..self }
    }

    /// Lets the cells of a column open their rows, which then show their details in place.
    pub(crate) fn opening(self, column: &'static str, details: impl Fn(usize) -> Html + 'a) -> Self {
        Self { opener: column, details: Some(Box::new(details)), ..self }
    }

    /// Gives each row a key, by which an update keeps the row open or selected when it moves. By default, the first cell is the key.
    pub(crate) fn keyed(self, keys: impl Fn(usize) -> String + 'a) -> Self {
        Self { keys: Some(Box::new(keys)), ..self }
    }

    fn row(&self, at: usize, headings: &[String], classes: &[Option<&str>], controls: Option<&Html>) -> Html {
        let cells = &self.table.rows[at];
        let key = self.keys.as_ref().map_or_else(|| cells[0].readable(), |keys| keys(at));
        let details = self.details.as_ref().and_then(|details| non_empty(details(at)));
        html! {
            tbody data-key=(raftmq_api::percent_encoded(&key)) {
                tr {
                    @for (column, value) in cells.iter().enumerate() {
                        @if details.is_some() && self.table.columns[column] == self.opener {
                            td.opener { details { summary { bdi { (value.readable()) } } } }
                        } @else {
                            td class=[classes[column]] data-label=[(!matches!(value, Cell::Empty)).then(|| &headings[column])] {
                                (cell(value, CELL_CHARS_MAX))
                            }
                        }
                    }
                    @if let Some(controls) = controls { td.actions { div.controls { (controls) } } }
                }
                @if let Some(details) = details {
                    tr.details { td colspan=(cells.len() + usize::from(controls.is_some())) { (details) } }
                }
            }
        }
    }
}

impl ToHtml for TableView<'_> {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.render());
    }
}

impl TableView<'_> {
    fn render(&self) -> Html {
        let Self { visit, name, table, .. } = self;
        if table.rows.is_empty() {
            return html! { p.empty { (tr!("ui-table-empty", name)) } };
        }
        let classes: Vec<_> =
            (0..table.columns.len()).map(|column| table.is_numeric(column).then_some("number")).collect();
        let headings: Vec<_> = table.columns.iter().map(|column| heading(column)).collect();
        let controls: Vec<_> = self
            .controls
            .iter()
            .flat_map(|controls| (0..table.rows.len()).map(controls))
            .map(non_empty)
            .collect();
        let has_controls = controls.iter().any(Option::is_some);
        let controls: Vec<_> = controls.into_iter().map(Option::unwrap_or_default).collect();
        // The column may be one of another table on the page.
        let order = visit.and_then(|visit| table.order(visit.sort.as_deref()?).ok());
        let width = match table.columns.len() + usize::from(has_controls) {
            ..=2 => "narrow",
            3..=6 => "medium",
            _ => "wide",
        };
        html! {
            div class={ "table " (width) } {
                table aria-label=(tr!("ui-table-label", name)) {
                    thead { tr {
                        @for (column, class) in classes.iter().enumerate() {
                            @match visit {
                                Some(visit) => (visit.sorting_heading(table, column, *class)),
                                None => th scope="col" class=[class] { (headings[column]) },
                            }
                        }
                        @if has_controls { th scope="col" { span.unseen { (tr!("ui-actions")) } } }
                    } }
                    @for at in order.unwrap_or_else(|| (0..table.rows.len()).collect()) {
                        (self.row(at, &headings, &classes, controls.get(at).filter(|_| has_controls)))
                    }
                }
            }
        }
    }
}
