//! Compares the catalogs with each other and with the sources that use them.
#![allow(clippy::disallowed_methods, reason = "tests read the sources directly")]

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::*;
use crate::table::Row;
use crate::*;

type Names = BTreeSet<String>;

fn leading_name(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
}

/// Returns the keys of a catalog with their variables. Each entry of the catalogs has one line.
fn entries(language: Language) -> BTreeMap<String, Names> {
    let lines = language.source().lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut entries = BTreeMap::new();
    for line in lines {
        let (key, text) = line.split_once(" = ").unwrap_or_else(|| panic!("{line} is no entry"));
        let variables = text.split("{ $").skip(1).map(leading_name).collect();
        assert!(entries.insert(key.to_owned(), variables).is_none(), "{key} stands twice");
    }
    entries
}

fn add_sources(path: &Path, sources: &mut Vec<String>) {
    if path.is_dir() && !path.ends_with("node_modules") {
        path.read_dir().unwrap().for_each(|entry| add_sources(&entry.unwrap().path(), sources));
    } else if path.extension().is_some_and(|extension| extension == "rs")
        && !path.ends_with("language/tests.rs")
    {
        let text = std::fs::read_to_string(path).unwrap();
        sources.push(text.lines().filter(|line| !line.trim_start().starts_with("//")).collect());
    }
}

fn sources() -> Vec<String> {
    let mut sources = Vec::new();
    for folder in ["..", "../../cluster"] {
        add_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &mut sources);
    }
    sources
}

/// Splits the text after an opening parenthesis into the arguments of that call.
fn arguments(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    let mut is_in_string = false;
    for (at, c) in text.char_indices() {
        match c {
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            '(' | '[' | '{' => depth += 1,
            ')' | ',' if depth == 0 => {
                found.extend(Some(text[start..at].trim()).filter(|argument| !argument.is_empty()));
                start = at + 1;
                if c == ')' {
                    break;
                }
            }
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    found
}

/// Returns the arguments of all calls that begin like this.
fn calls<'a>(sources: &'a [String], start: &'a str) -> impl Iterator<Item = Vec<&'a str>> {
    sources.iter().flat_map(move |source| {
        let is_whole =
            |(at, _): &(usize, &str)| !source[..*at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        source.match_indices(start).filter(is_whole).map(|(at, _)| arguments(&source[at + start.len()..]))
    })
}

fn literal(argument: &str) -> Option<&str> {
    argument.strip_prefix('"')?.strip_suffix('"')
}

fn missing_names(kind: NameKind, names: impl IntoIterator<Item = String>) -> Names {
    let keys: Names = names.into_iter().map(|name| kind.key(&name)).collect();
    assert!(keys.len() > 5, "{keys:?}");
    let catalogs = Language::ALL[1..].iter().map(|language| entries(*language));
    catalogs.flat_map(|known| keys.clone().into_iter().filter(move |key| !known.contains_key(key))).collect()
}

#[test]
fn every_text_is_in_every_catalog_with_its_variables() {
    let sources = sources();
    let mut used = BTreeMap::new();
    for call in calls(&sources, "tr!(").chain(calls(&sources, "tr_all!(")) {
        let Some(key) = literal(call[0]) else { continue };
        let variables: Names = call[1..].iter().map(|argument| leading_name(argument)).collect();
        assert_eq!(*used.entry(key.to_owned()).or_insert(variables.clone()), variables, "{key}");
    }
    for language in Language::ALL {
        assert!(
            FluentResource::try_new(language.source().to_owned()).is_ok(),
            "{language:?} has a syntax error"
        );
        let mut known = entries(language);
        let is_name =
            |key: &str| ["column-", "value-", "noun-", "stall-"].iter().any(|kind| key.starts_with(kind));
        known.retain(|key, _| !is_name(key));
        let missing: Vec<_> =
            used.iter().filter(|(key, variables)| known.get(*key) != Some(variables)).collect();
        assert!(missing.is_empty(), "{language:?} lacks these texts, or has other variables: {missing:?}");
        let unused: Vec<_> = known.keys().filter(|key| !used.contains_key(*key)).collect();
        assert!(unused.is_empty(), "{language:?} has texts that nothing uses: {unused:?}");
    }
}

#[test]
fn every_column_is_translated() {
    macro_rules! columns {
        ($($row:ty),*) => { [$(<$row>::default().cells()),*].concat() };
    }
    let cells = columns!(
        Broker,
        Member,
        Archive,
        Rejection,
        TopicSummary,
        TopicConfig,
        Queue,
        LiteTopic,
        TopicConsumer,
        Message,
        MessageDetails,
        Consumption,
        Event,
        GroupSummary,
        Lane,
        Drain,
        Group,
        Subscription,
        QueueProgress,
        QueueReset,
        DelayedMessage,
        InFlightMessage,
        Transaction,
        Client,
        Setting,
        User,
        AuditEntry,
        ClusterEvent,
        LayoutNode,
        BrokerPlacement,
        LayoutStep
    );
    assert_eq!(missing_names(NameKind::Column, cells.iter().map(|(name, _)| name.to_string())), Names::new());
}

#[test]
fn every_value_of_an_enum_is_translated() {
    let mut values = Vec::new();
    for (name, schema) in openapi()["components"]["schemas"].as_object().unwrap() {
        // Pages show no value of these enums.
        if !["ProblemKind", "NextStep", "LeaseEnd", "TransactionEnd"].contains(&name.as_str()) {
            let own = schema["enum"].as_array().into_iter().flatten();
            values.extend(own.filter_map(Value::as_str).map(str::to_owned));
        }
    }
    assert_eq!(missing_names(NameKind::Value, values), Names::new());
}

#[test]
fn every_counted_noun_is_translated() {
    let sources = sources();
    let nouns = calls(&sources, "counted(").filter_map(|call| literal(call.get(1)?).map(str::to_owned));
    assert_eq!(missing_names(NameKind::Noun, nouns), Names::new());
}

#[test]
fn every_task_of_a_broker_is_translated() {
    let source = include_str!("../../../../broker/src/counters/tasks.rs");
    let table = source.split("fn describe").nth(1).unwrap().split("fn remedy").next().unwrap();
    let tasks = || table.split("(\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned());
    assert_eq!(missing_names(NameKind::StallEffect, tasks()), Names::new());
    assert_eq!(missing_names(NameKind::StallRemedy, tasks()), Names::new());
}

#[test]
fn values_stay_as_they_are_and_stored_texts_follow_their_reader() {
    let stored = Translated::of(|| text::counted(2000, "message"));
    let stored: Translated = serde_json::from_str(&serde_json::to_string(&stored).unwrap()).unwrap();
    assert_eq!(
        Language::ALL.map(|language| language.apply(|| stored.to_string())),
        ["2,000 messages", "2,000 条消息"]
    );
    let deletion = Request::from(DeleteUser { name: "Topics { $name }".into(), ..Default::default() });
    assert_eq!(
        Language::Chinese.apply(|| deletion.effect()).unwrap(),
        "删除用户 Topics { $name }，并断开其连接。"
    );
}
