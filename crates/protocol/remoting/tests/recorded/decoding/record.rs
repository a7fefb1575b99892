//! The recorded results of Java's decoders.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// The results of one RocketMQ version.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecordedResults {
    /// The test inputs for ext fields.
    pub(crate) texts: Vec<String>,
    /// The test inputs for fields of JSON headers and bodies, as JSON snippets.
    pub(crate) members: Vec<String>,
    pub(crate) header: Value,
    /// Headers in non-standard JSON, each with Java's result for the field `code`.
    pub(crate) shapes: Vec<(String, String)>,
    pub(crate) binary: Vec<(String, String)>,
    pub(crate) bad_utf8: Vec<(String, String)>,
    pub(crate) headers: BTreeMap<String, Value>,
    pub(crate) bodies: BTreeMap<String, Value>,
    /// Rows of results, each with one result per input. A field refers to its row by index.
    pub(crate) rows: Vec<Vec<Value>>,
}

/// The recorded results for one field in one RocketMQ version.
pub(crate) struct VersionResults<'a> {
    pub(crate) field: &'a Value,
    /// For a header class: a typical, valid value for each of its fields.
    pub(crate) base: &'a Value,
    /// For a body class: a sample body with a control character as the placeholder for the field's value.
    pub(crate) text: &'a Value,
    /// Java's result for each test input, in the order of the inputs.
    pub(crate) row: &'a [Value],
}

impl RecordedResults {
    /// Returns the results of 4.9.7 and 5.4.0.
    pub(crate) fn load_both_versions() -> [Self; 2] {
        [include_str!("../../decoding/java-4.9.7.json"), include_str!("../../decoding/java-5.4.0.json")]
            .map(|text| serde_json::from_str(text).unwrap())
    }

    /// Returns each field of a Java class with its results in the RocketMQ versions that have it. `of` selects either the header
    /// classes or the body classes.
    pub(crate) fn fields<'a>(
        records: &'a [Self; 2],
        of: impl Fn(&'a Self) -> &'a BTreeMap<String, Value>,
        class: &str,
    ) -> BTreeMap<String, Vec<VersionResults<'a>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for record in records {
            let Some(class) = of(record).get(class) else { continue };
            for (name, field) in class["fields"].as_object().unwrap() {
                let row = &record.rows[field["outcomes"].as_u64().unwrap() as usize];
                let version =
                    VersionResults { field, base: &class["base"], text: &class["texts"][name], row };
                all.entry(name.clone()).or_default().push(version);
            }
        }
        assert!(!all.is_empty(), "no record of {class}");
        all
    }
}
