//! The languages of the texts for operators. A text has a key, and each file in `locales/` gives the keys their words in the
//! syntax of Project Fluent.
//!
//! The language belongs to the task that serves a request. It is English unless [`Language::scope`] says otherwise, so the
//! command line and the JSON API are always English. A text that is stored for later readers is a [`Translated`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use fluent_bundle::concurrent::FluentBundle;
use fluent_bundle::{FluentArgs, FluentResource};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Language {
    #[default]
    English,
    Chinese,
}

tokio::task_local! {
    static CURRENT: Language;
}

type Catalog = FluentBundle<FluentResource>;

impl Language {
    pub const ALL: [Self; 2] = [Self::English, Self::Chinese];

    /// Returns the language of the running task.
    pub fn current() -> Self {
        CURRENT.try_get().unwrap_or_default()
    }

    /// Returns the language's tag as in BCP 47.
    pub fn tag(self) -> &'static str {
        match self {
            Self::English => "en",
            Self::Chinese => "zh-CN",
        }
    }

    pub fn from_tag(tag: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|language| language.tag() == tag)
    }

    /// Returns the name that the language has in itself.
    pub fn own_name(self) -> String {
        self.apply(|| crate::tr!("language-name"))
    }

    /// Runs a function whose texts are in this language.
    pub fn apply<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, work)
    }

    /// Runs a future whose texts are in this language. The tasks and threads that the future starts do not inherit it.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    fn source(self) -> &'static str {
        match self {
            Self::English => include_str!("../locales/en.ftl"),
            Self::Chinese => include_str!("../locales/zh-CN.ftl"),
        }
    }

    fn catalog(self) -> &'static Catalog {
        static ENGLISH: LazyLock<Catalog> = LazyLock::new(|| Language::English.load());
        static CHINESE: LazyLock<Catalog> = LazyLock::new(|| Language::Chinese.load());
        match self {
            Self::English => &ENGLISH,
            Self::Chinese => &CHINESE,
        }
    }

    /// A test checks that the catalogs have no errors.
    fn load(self) -> Catalog {
        let resource = FluentResource::try_new(self.source().to_owned()).unwrap_or_else(|(valid, _)| valid);
        let mut catalog = Catalog::new_concurrent(self.tag().parse().into_iter().collect());
        // The marks that isolate a value's direction would end up in terminals and in JSON.
        catalog.set_use_isolating(false);
        catalog.add_resource_overriding(resource);
        catalog
    }

    fn format(self, key: &str, values: &[(&str, String)]) -> Option<String> {
        let catalog = self.catalog();
        let pattern = catalog.get_message(key)?.value()?;
        let values: FluentArgs<'_> = values.iter().map(|(name, value)| (*name, value.as_str())).collect();
        Some(catalog.format_pattern(pattern, Some(&values), &mut Vec::new()).into_owned())
    }
}

/// Returns the text with a key in the current language, as in `tr!("finding-member-unreachable", node)` or
/// `tr!("finding-member-unreachable", node = member.node)`.
#[macro_export]
macro_rules! tr {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($key:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {
        $crate::language::text_of($key, &[$((stringify!($name), ToString::to_string(&$crate::tr!(@value $name $($value)?)))),*])
    };
}

/// Like [`tr!`], but returns the text in all languages.
#[macro_export]
macro_rules! tr_all {
    ($($arguments:tt)*) => { $crate::language::Translated::of(|| $crate::tr!($($arguments)*)) };
}

/// Implements [`tr!`].
#[doc(hidden)]
pub fn text_of(key: &str, values: &[(&str, String)]) -> String {
    Language::current().format(key, values).unwrap_or_else(|| key.to_owned())
}

/// The kinds of the names that programs see too. Such a name is its own English text, so only the other catalogs have it.
#[derive(Clone, Copy, Debug)]
pub enum NameKind {
    /// The heading of a column, which is also its name in CSV.
    Column,
    /// A value of an enum, such as a state or a role.
    Value,
    /// Something that is counted. Its text has the variable `count`.
    Noun,
    /// The consequence when a background task of a broker makes no progress, by the name of the task.
    StallEffect,
    /// The remedy in that case, likewise.
    StallRemedy,
}

impl NameKind {
    fn key(self, name: &str) -> String {
        let prefix = match self {
            Self::Column => "column",
            Self::Value => "value",
            Self::Noun => "noun",
            Self::StallEffect => "stall-effect",
            Self::StallRemedy => "stall-remedy",
        };
        let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        words.fold(prefix.to_owned(), |key, word| key + "-" + &word.to_ascii_lowercase())
    }

    /// Returns the translation of a name, or `None` if the current language is English or lacks the name.
    pub fn translate(self, name: &str, values: &[(&str, String)]) -> Option<String> {
        Some(Language::current())
            .filter(|language| *language != Language::English)?
            .format(&self.key(name), values)
    }
}

/// Returns the heading of a column in the current language.
pub fn heading(column: &str) -> String {
    let translated = NameKind::Column.translate(column, &[]);
    // A test opens every page in every language.
    debug_assert!(
        translated.is_some() || Language::current() == Language::English,
        "{column} has no translation"
    );
    translated.unwrap_or_else(|| column.to_owned())
}

/// Returns a state, a role or another value of an enum in the current language.
pub fn term(value: &str) -> String {
    NameKind::Value.translate(value, &[]).unwrap_or_else(|| value.to_owned())
}

/// A text in all languages. It is displayed in the current one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged)]
pub enum Translated {
    /// The texts by the tags of their languages.
    ByTag(BTreeMap<String, String>),
    /// A text that is the same in all languages.
    Same(String),
}

impl Translated {
    /// Calls `write` for each language.
    pub fn of(write: impl Fn() -> String) -> Self {
        Self::ByTag(Language::ALL.map(|language| (language.tag().to_owned(), language.apply(&write))).into())
    }
}

impl fmt::Display for Translated {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::ByTag(texts) => texts.get(Language::current().tag()).or(texts.get(Language::English.tag())),
            Self::Same(text) => Some(text),
        };
        out.write_str(text.map_or("", String::as_str))
    }
}

#[cfg(test)]
mod tests;
