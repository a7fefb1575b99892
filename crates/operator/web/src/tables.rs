//! Tables, whose headings are links that sort them. A list comes sorted from its operation, and any other
//! table is sorted here.

use maud::{Markup, html};
use raftmq_api::sorting::sort_name;
use raftmq_api::table::{Cell, Table};

use crate::http::parse_fields;
use crate::visit::Visit;
use crate::widgets::cell;

/// A table shows this many characters of a text.
const CELL_CHARS_MAX: usize = 400;

/// Renders a table whose order is fixed, or says that it is empty. `name` names its rows in the plural.
pub(crate) fn fixed_table(name: &str, table: &Table) -> Markup {
    render(None, name, table, None, &|_| html! {})
}

impl Visit {
    /// Like [`fixed_table`], for a table that the visitor can sort.
    pub(crate) fn table(&self, name: &str, table: &Table) -> Markup {
        self.table_with(name, table, None, |_| html! {})
    }

    /// Like [`Self::table`], with a last column of controls if `heading` is given.
    pub(crate) fn table_with(
        &self,
        name: &str,
        table: &Table,
        heading: Option<&str>,
        controls: impl Fn(usize) -> Markup,
    ) -> Markup {
        render(Some(self), name, table, heading, &controls)
    }

    fn sorting_heading(&self, table: &Table, column: usize, class: Option<&str>) -> Markup {
        let ascending = sort_name(table.columns[column]);
        let descending = format!("-{ascending}");
        let has_amounts =
            class.is_some() || table.rows.iter().any(|row| matches!(row[column], Cell::Time(_)));
        let (state, next) = match self.sort.as_deref().map(sort_name) {
            Some(sort) if sort == ascending => (Some("ascending"), descending),
            Some(sort) if sort == descending => (Some("descending"), ascending),
            _ => (None, if has_amounts { descending } else { ascending }),
        };
        let (path, query) = self.url.split_once('?').unwrap_or((&self.url, ""));
        let mut fields = parse_fields(query.as_bytes());
        fields.retain(|(name, _)| name != "sort" && name != "after");
        fields.push(("sort".to_owned(), next));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        html! {
            th scope="col" class=[class] aria-sort=[state] {
                a href={ (path) "?" (query) } { (table.columns[column]) }
            }
        }
    }
}

fn render(
    visit: Option<&Visit>,
    name: &str,
    table: &Table,
    heading: Option<&str>,
    controls: &dyn Fn(usize) -> Markup,
) -> Markup {
    if table.rows.is_empty() {
        return html! { p.empty { "There are no " (name) "." } };
    }
    let classes: Vec<_> =
        (0..table.columns.len()).map(|column| table.is_numeric(column).then_some("number")).collect();
    // The column may be one of another table on the page.
    let order = visit.and_then(|visit| table.order(visit.sort.as_deref()?).ok());
    html! {
        div.scroll role="group" aria-label={ "Table of " (name) } tabindex="0" {
            table {
                thead { tr {
                    @for (column, class) in classes.iter().enumerate() {
                        @match visit {
                            Some(visit) => (visit.sorting_heading(table, column, *class)),
                            None => th scope="col" class=[class] { (table.columns[column]) },
                        }
                    }
                    @if let Some(heading) = heading { th scope="col" { (heading) } }
                } }
                tbody {
                    @for at in order.unwrap_or_else(|| (0..table.rows.len()).collect()) {
                        tr {
                            @for (value, class) in table.rows[at].iter().zip(&classes) {
                                td class=[class] { (cell(value, CELL_CHARS_MAX)) }
                            }
                            @if heading.is_some() { td { div.controls { (controls(at)) } } }
                        }
                    }
                }
            }
        }
    }
}
