//! The results that many operations share: a page of a list, and the report of an action.

use serde::{Deserialize, Serialize};
use utoipa::openapi::schema::SchemaType;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use crate::problem::{Problem, ProblemKind};

pub const PAGE_ITEMS_MAX: u32 = 1000;
const PAGE_ITEMS_DEFAULT: u32 = 50;

/// One page of a list.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The value of the parameter `after` for the next page, or null on the last page.
    pub after: Option<String>,
}

// The derived schema would refer to that of `T` without listing it.
impl<T: ToSchema> PartialSchema for Page<T> {
    fn schema() -> RefOr<Schema> {
        let after =
            ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::String, Type::Null])).description(
                Some("The value of the parameter `after` for the next page, or null on the last page."),
            );
        let items = ArrayBuilder::new().items(Ref::from_schema_name(T::name()));
        let reached = ObjectBuilder::new()
            .schema_type(Type::Integer)
            .description(Some("The store time that an unfinished list of messages has reached."));
        ObjectBuilder::new()
            .property("items", items)
            .required("items")
            .property("after", after)
            .property("reached_ms", reached)
            .into()
    }
}

impl<T: ToSchema> ToSchema for Page<T> {
    fn schemas(named: &mut Vec<(String, RefOr<Schema>)>) {
        named.push((T::name().into_owned(), T::schema()));
        T::schemas(named);
    }
}

impl<T> Page<T> {
    /// Returns the first `size` of `items`, which are sorted by `key`.
    pub fn first_of(items: impl IntoIterator<Item = T>, size: usize, key: impl Fn(&T) -> String) -> Self {
        let mut items: Vec<_> = items.into_iter().take(size + 1).collect();
        let has_more = items.len() > size;
        items.truncate(size);
        Self { after: items.last().filter(|_| has_more).map(key), items }
    }

    pub fn whole(items: Vec<T>) -> Self {
        Self { items, after: None }
    }
}

/// Returns the number of items for the parameter `limit`.
///
/// # Errors
/// The limit is out of range.
pub fn page_size(limit: Option<u32>) -> Result<usize, Problem> {
    match limit.unwrap_or(PAGE_ITEMS_DEFAULT) {
        limit @ 1..=PAGE_ITEMS_MAX => Ok(limit as usize),
        limit => Err(ProblemKind::Invalid.with(format!(
            "the parameter `limit` is {limit}, which is out of range: choose 1 to {PAGE_ITEMS_MAX}"
        ))),
    }
}

/// The report of an action.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Done {
    /// Says what has happened.
    pub message: String,
    /// The broker groups that have made the change.
    pub brokers: Vec<String>,
}
