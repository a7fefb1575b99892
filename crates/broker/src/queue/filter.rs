//! Subscription filters by tag or SQL92 expression.
//!
//! A tag filter first compares the tags code in the ConsumeQueue unit. Only if the code matches does it read the tag in the
//! record, because different tags can have the same code.

use std::sync::Arc;

use raftmq_filter::{Expression, PROPERTIES_MAX};
use raftmq_message::RecordView;
use raftmq_message::hash::tags_code;
use raftmq_message::properties::{self, names::TAGS};

use crate::error::FilterError;
use crate::limits::{EXPRESSION_BYTES_MAX, SQL_EXPRESSION_OPERATIONS_MAX};
use crate::queue::kind::QueueKind;
use crate::queue::retry_names::addressee;

/// The estimated CPU cost of parsing a record, not including its properties, in units of about 4 ns.
pub(crate) const RECORD_PARSE_COST: usize = 64;
/// The tag expression that matches all messages.
pub(crate) const SUB_ALL: &str = "*";

/// The parsed filter expression of a subscription. Cloning a filter is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Matches all messages.
    All,
    Tags(Arc<TagFilter>),
    Sql(Arc<SqlFilter>),
    /// Matches the retries that are meant for this group and match the other filter.
    Retries(Arc<(String, Filter)>),
}

/// The tags of a filter. A message matches if it has one of them.
#[derive(Debug, PartialEq, Eq)]
pub struct TagFilter {
    /// The sorted hash codes of the tags. Different tags can have the same code.
    codes: Box<[i64]>,
    /// The sorted tags; empty if only their codes are known.
    tags: Box<[Box<str>]>,
}

/// A compiled SQL92 expression over message properties.
#[derive(Debug)]
pub struct SqlFilter {
    text: Box<str>,
    compiled: Expression,
    /// The sorted names of the properties in the expression.
    names: Box<[Box<str>]>,
}

impl SqlFilter {
    fn compile(expression: &str) -> Result<Self, FilterError> {
        let compiled = Expression::compile(expression)?;
        let operations = compiled.operations();
        if operations > SQL_EXPRESSION_OPERATIONS_MAX {
            return Err(FilterError::TooManyOperations(operations));
        }
        let mut names: Vec<Box<str>> = compiled.properties().map(Box::from).collect();
        names.sort_unstable();
        Ok(Self { text: expression.into(), compiled, names: names.into() })
    }

    /// Evaluates the expression on the encoded properties `list`. Adds the estimated CPU cost to `work`, in units of about 4 ns.
    fn matches(&self, list: &str, work: &mut usize) -> bool {
        let mut values = [None; PROPERTIES_MAX];
        let values = &mut values[..self.names.len()];
        *work += look_up_properties(list, &self.names, values);
        // In the worst case, each comparison reads the longest value, at about 1 ns (a quarter of a unit) per byte. A comparison
        // compiles to five operations, so each operation is charged `longest / 16` units on top of a base cost of 2.
        let longest = values.iter().flatten().map(|value| value.len()).max().unwrap_or(0);
        *work += self.compiled.operations() * (2 + longest / 16);
        self.compiled.matches(|name| {
            let at = self.names.binary_search_by(|known| (**known).cmp(name));
            at.ok().and_then(|at| values[at])
        })
    }

    fn memory_bytes(&self) -> usize {
        let names = self.names.iter().map(|name| size_of::<Box<str>>() + name.len()).sum::<usize>();
        size_of::<Self>() + self.text.len() + names + self.compiled.memory_bytes()
    }
}

/// Looks up `names`, which must be sorted, in the encoded properties `list` and stores the results in `values`. Returns the
/// estimated CPU cost in units of about 4 ns.
fn look_up_properties<'a>(list: &'a str, names: &[impl AsRef<str>], values: &mut [Option<&'a str>]) -> usize {
    // Each property in `list` costs 4 units (16 ns) to split off, and another 4 per step of the binary search for its name in
    // `names`.
    let steps = 4 * (1 + names.len().checked_ilog2().unwrap_or(0) as usize);
    list.len() / 32 + properties::get_all(list, names, values) * steps
}

impl PartialEq for SqlFilter {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for SqlFilter {}

/// The result of comparing a filter with the tags code of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TagsCodeMatch {
    Yes,
    No,
    /// The tags code is not sufficient, so the filter has to read the record.
    Maybe,
}

/// Returns true for tag expressions, which are the default type.
pub fn is_tag_type(expression_type: Option<&str>) -> bool {
    matches!(expression_type, None | Some("" | "TAG"))
}

/// Returns the tags of an expression such as `A || B`.
pub(crate) fn split_tags(expression: &str) -> impl Iterator<Item = &str> {
    expression.split("||").map(str::trim).filter(|tag| !tag.is_empty())
}

impl Filter {
    /// Parses an expression. Tags are separated by `||`. An empty expression and `*` match all messages.
    pub fn parse(expression: &str, expression_type: Option<&str>) -> Result<Self, FilterError> {
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(FilterError::TooLong(expression.len()));
        }
        match expression_type {
            _ if is_tag_type(expression_type) => Self::parse_tags(expression),
            Some("SQL92") => Ok(Self::Sql(Arc::new(SqlFilter::compile(expression)?))),
            other => Err(FilterError::UnknownType(other.unwrap_or_default().chars().take(32).collect())),
        }
    }

    fn parse_tags(expression: &str) -> Result<Self, FilterError> {
        if expression.is_empty() || expression == SUB_ALL {
            return Ok(Self::All);
        }
        let tags: Vec<_> = split_tags(expression).collect();
        if tags.is_empty() {
            return Err(FilterError::NoTag(expression.chars().take(64).collect()));
        }
        Ok(Self::tags(tags))
    }

    /// Returns a filter that matches messages with one of these tags.
    pub fn tags<'a>(tags: impl IntoIterator<Item = &'a str>) -> Self {
        let mut tags: Vec<Box<str>> = tags.into_iter().map(Box::from).collect();
        tags.sort_unstable();
        tags.dedup();
        let codes = sorted_distinct(tags.iter().map(|tag| tags_code(tag)));
        Self::Tags(Arc::new(TagFilter { codes, tags: tags.into() }))
    }

    /// Returns a filter that matches messages by the hash codes of their tags, without reading records.
    pub fn codes(codes: impl Iterator<Item = i64>) -> Self {
        Self::Tags(Arc::new(TagFilter { codes: sorted_distinct(codes), tags: Box::default() }))
    }

    /// Returns the filter with which a group reads a topic. A retry queue may hold other groups' retries too.
    pub(crate) fn for_reader(self, group: &str, topic: &str, kind: QueueKind) -> Self {
        if kind.holds_retries_of(group, topic) && !matches!(self, Self::Retries(_)) {
            return Self::Retries(Arc::new((group.to_owned(), self)));
        }
        self
    }

    /// Compares the filter with the tags code in a message's ConsumeQueue unit.
    pub(crate) fn match_tags_code(&self, tags_code: i64) -> TagsCodeMatch {
        match self {
            Self::All => TagsCodeMatch::Yes,
            Self::Tags(filter) if filter.codes.binary_search(&tags_code).is_err() => TagsCodeMatch::No,
            Self::Tags(filter) if filter.tags.is_empty() => TagsCodeMatch::Yes,
            Self::Retries(own) if own.1.match_tags_code(tags_code) == TagsCodeMatch::No => TagsCodeMatch::No,
            Self::Tags(_) | Self::Sql(_) | Self::Retries(_) => TagsCodeMatch::Maybe,
        }
    }

    /// Returns true if the filter matches a record. Adds the estimated CPU cost to `work`, in units of about 4 ns.
    pub fn matches(&self, bytes: &[u8], work: &mut usize) -> bool {
        *work += RECORD_PARSE_COST;
        RecordView::parse(bytes).is_ok_and(|record| self.matches_record(&record, work))
    }

    /// Like [`Self::matches`], for a record that is parsed already.
    pub(crate) fn matches_record(&self, record: &RecordView<'_>, work: &mut usize) -> bool {
        let list = record.properties();
        match self {
            Self::All => true,
            Self::Tags(filter) => {
                let mut tag = [None];
                *work += look_up_properties(list, &[TAGS], &mut tag);
                let tag = tag[0].unwrap_or_default();
                if filter.tags.is_empty() {
                    return filter.codes.binary_search(&tags_code(tag)).is_ok();
                }
                filter.tags.binary_search_by(|known| (**known).cmp(tag)).is_ok()
            }
            Self::Sql(filter) => filter.matches(list, work),
            Self::Retries(own) => {
                *work += list.len() / 4;
                addressee(record) == Some(&own.0) && own.1.matches_record(record, work)
            }
        }
    }

    /// Returns the number of operations in the compiled SQL92 expression; 0 for other filters.
    pub(crate) fn sql_operations(&self) -> usize {
        match self {
            Self::All | Self::Tags(_) => 0,
            Self::Sql(sql) => sql.compiled.operations(),
            Self::Retries(own) => own.1.sql_operations(),
        }
    }

    /// Returns the approximate size of the filter in memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::All => 0,
            Self::Tags(filter) => {
                let tags = filter.tags.iter().map(|tag| size_of::<Box<str>>() + tag.len()).sum::<usize>();
                size_of::<TagFilter>() + size_of_val(&*filter.codes) + tags
            }
            Self::Sql(sql) => sql.memory_bytes(),
            Self::Retries(own) => own.0.len() + own.1.memory_bytes(),
        }
    }
}

fn sorted_distinct(codes: impl Iterator<Item = i64>) -> Box<[i64]> {
    let mut codes: Vec<_> = codes.collect();
    codes.sort_unstable();
    codes.dedup();
    codes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::record_with_properties;

    #[test]
    fn expressions_are_read_as_rocketmq_reads_them() {
        for all in ["", "*"] {
            assert_eq!(Filter::parse(all, None), Ok(Filter::All));
        }
        let filter = Filter::parse(" TagA||  TagB ||", Some("TAG")).unwrap();
        let match_tag = |tag: &str| filter.match_tags_code(tags_code(tag));
        assert_eq!((match_tag("TagA"), match_tag("TagB")), (TagsCodeMatch::Maybe, TagsCodeMatch::Maybe));
        assert_eq!((match_tag("TagC"), filter.match_tags_code(0)), (TagsCodeMatch::No, TagsCodeMatch::No));
        assert!(matches!(Filter::parse(" || ", None), Err(FilterError::NoTag(_))));
        assert!(matches!(Filter::parse("x", Some("LUA")), Err(FilterError::UnknownType(_))));
        let long = "x".repeat(EXPRESSION_BYTES_MAX + 1);
        assert_eq!(Filter::parse(&long, None), Err(FilterError::TooLong(long.len())));
    }

    #[test]
    fn sql_filter_matches_properties_and_counts_its_work() {
        let filter = Filter::parse("a > 3 AND TAGS = 'x'", Some("SQL92")).unwrap();
        assert_eq!(filter.match_tags_code(0), TagsCodeMatch::Maybe);
        let mut work = 0;
        let mut matches = |properties: &str| filter.matches(&record_with_properties(properties), &mut work);
        assert!(matches("a\u{1}4\u{2}TAGS\u{1}x\u{2}"));
        assert!(!matches("a\u{1}3\u{2}TAGS\u{1}x\u{2}") && !matches("TAGS\u{1}x\u{2}") && !matches(""));
        assert!(!filter.matches(b"no record", &mut work));
        let many = vec!["a = 'x'"; 100].join(" OR ");
        let many = Filter::parse(&many, Some("SQL92")).unwrap();
        let (mut cheap, mut costly) = (0, 0);
        filter.matches(&record_with_properties("a\u{1}4\u{2}"), &mut cheap);
        many.matches(&record_with_properties(&format!("a\u{1}{}\u{2}", "x".repeat(30_000))), &mut costly);
        assert!(costly > 1000 * cheap, "{costly} {cheap}");
    }

    #[test]
    fn property_lookup_costs_at_most_one_pass_over_the_list() {
        let hostile = [
            format!("z\u{1}{}\u{2}", "a".repeat(30_000)),
            "TAGS".repeat(7500),
            "a\u{2}".repeat(15_000),
            "\u{2}".repeat(30_000),
            "a\u{1}".repeat(15_000),
        ];
        for filter in [Filter::parse("a = 1", Some("SQL92")), Filter::parse("a", None)] {
            let filter = filter.unwrap();
            for (kind, list) in hostile.iter().enumerate() {
                let record = record_with_properties(list);
                let mut work = 0;
                assert!(!filter.matches(&record, &mut work));
                let pieces = list.split('\u{2}').count();
                assert!((900 + 4 * pieces..12_000 + 5 * pieces).contains(&work), "{kind}: {work}");
            }
        }
        let absurd = vec!["a = 1"; 500].join(" OR ");
        let refused = Filter::parse(&absurd, Some("SQL92")).unwrap_err();
        assert!(matches!(refused, FilterError::TooManyOperations(_)), "{refused}");
    }
}
