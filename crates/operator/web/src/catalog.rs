//! Translates English text sentence by sentence. A sentence that the catalog lacks stays English.
//! `chinese.txt` describes the entries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Parts are translated down to this depth, as users can make a list in a sentence arbitrarily long.
const DEPTH_MAX: usize = 16;

pub(crate) static CHINESE: LazyLock<Catalog> = LazyLock::new(|| Catalog::new(include_str!("chinese.txt")));

#[derive(Default)]
pub(crate) struct Catalog {
    phrases: BTreeMap<&'static str, &'static str>,
    /// Pairs of a pattern and its translation, those with the most fixed text first.
    patterns: Vec<(Template, Template)>,
}

struct Template {
    start: &'static str,
    /// The content of each pair of braces, with the fixed text that follows.
    holes: Vec<(&'static str, &'static str)>,
}

impl Template {
    fn new(text: &'static str) -> Self {
        let mut parts = text.split('{');
        let start = parts.next().unwrap_or_default();
        Self { start, holes: parts.filter_map(|part| part.split_once('}')).collect() }
    }

    fn fixed_bytes(&self) -> usize {
        self.start.len() + self.holes.iter().map(|(_, fixed)| fixed.len()).sum::<usize>()
    }

    /// Returns each hole with its part of the text. It never backtracks, so it takes linear time.
    fn capture<'a>(&self, text: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        let mut rest = text.strip_prefix(self.start)?;
        let mut parts = Vec::new();
        for (at, (hole, fixed)) in self.holes.iter().enumerate() {
            let is_last = at + 1 == self.holes.len();
            let part = if is_last { rest.strip_suffix(fixed)? } else { rest.split_once(fixed)?.0 };
            let fits = match *hole {
                "" => !part.contains(' '),
                "#" => part.chars().all(|c| c.is_ascii_digit() || ",.+-k".contains(c)),
                _ => true,
            };
            parts.push((fits && !part.is_empty()).then_some((*hole, part))?);
            rest = &rest[part.len() + fixed.len()..];
        }
        Some(parts)
    }
}

impl Catalog {
    fn new(text: &'static str) -> Self {
        let mut catalog = Self::default();
        let mut english = "";
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((own, translation)) = line.split_once(" => ") else {
                english = line;
                continue;
            };
            let english = if own.trim().is_empty() { english } else { own };
            if english.contains('{') {
                catalog.patterns.push((Template::new(english), Template::new(translation)));
            } else {
                catalog.phrases.insert(english, translation);
            }
        }
        catalog.patterns.sort_by_key(|(pattern, _)| Reverse(pattern.fixed_bytes()));
        catalog
    }

    pub(crate) fn translate(&self, text: &str) -> String {
        let of_sentence = |sentence: &str| {
            let bare = sentence.trim_end().strip_suffix('.');
            let english = bare.unwrap_or(sentence);
            match self.translate_part(english, 0) {
                same if same == english => sentence.to_owned(),
                translated => translated + bare.map_or("", |_| "。"),
            }
        };
        text.split_inclusive(". ").map(of_sentence).collect()
    }

    fn translate_part(&self, text: &str, depth: usize) -> String {
        if let Some(phrase) = self.phrases.get(text) {
            return (*phrase).to_owned();
        }
        let found = self.patterns.iter().find_map(|(pattern, own)| Some((pattern.capture(text)?, own)));
        let Some((parts, translation)) = found.filter(|_| depth < DEPTH_MAX) else { return text.to_owned() };
        let mut out = translation.start.to_owned();
        for (number, fixed) in &translation.holes {
            match number.parse().ok().and_then(|at: usize| parts.get(at)) {
                Some(("+", part)) => out.push_str(&self.translate_part(part, depth + 1)),
                Some((_, part)) => out.push_str(part),
                None => return text.to_owned(),
            }
            out.push_str(fixed);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use raftmq_api::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_translation_has_all_parts_of_its_pattern() {
        for (pattern, translation) in &CHINESE.patterns {
            let mut used: Vec<usize> = translation.holes.iter().map(|(at, _)| at.parse().unwrap()).collect();
            used.sort_unstable();
            assert_eq!(used, Vec::from_iter(0..pattern.holes.len()), "{} {:?}", pattern.start, pattern.holes);
        }
    }

    #[test]
    fn names_and_unknown_sentences_stay() {
        let english = "Consumer group Topics: It is 3h 5m behind. Something new. Start its consumers.";
        assert_eq!(
            CHINESE.translate(english),
            "消费者组 Topics：消费延迟 3小时5分钟。Something new. 请启动其消费者。"
        );
        let stalled = "The task offsets of node 3 makes no progress, so consumer offsets are not stored: EIO";
        assert_eq!(CHINESE.translate(stalled), "节点 3 的任务 offsets 已停滞，消费位点无法保存：EIO");
        let long = "x; ".repeat(5000);
        assert_eq!(CHINESE.translate(&long), long);
    }

    #[test]
    fn effects_and_outcomes_of_actions_have_no_english_word() {
        let values = json!({
            "broker": "B", "topic": "T", "group": "G", "source": "S", "name": "N", "key": "K", "value": "V",
            "body": "X", "node": 1, "queue": 0, "offset": 7, "to": "last", "mode": "pop", "all": true,
            "read_queues": 2, "permission": "read", "enabled": false, "max_retries": 3, "delay": "5",
            "plain_acl": "X", "priority_factor": 80,
        });
        let mut actions = 0;
        for spec in OPERATIONS {
            for (end, role, omitted) in [
                ("commit", "voter", ""),
                ("rollback", "learner", ""),
                ("release", "removed", ""),
                ("acknowledge", "own", ""),
                ("", "own", "broker"),
                ("", "own", "queue"),
                ("light", "own", ""),
                ("light", "own", "broker"),
            ] {
                let mut given = values.as_object().unwrap().clone();
                given.extend([("end".into(), json!(end)), ("role".into(), json!(role))]);
                if end == "light" {
                    given.extend([("topic".into(), json!("%LMQ%Q")), ("lite_topic".into(), json!("L"))]);
                }
                given.retain(|name, _| name != omitted && spec.has_parameter(name));
                let Ok(request) = spec.request(given, &[]) else { continue };
                let Some(effect) = request.effect() else { continue };
                let text = CHINESE.translate(&format!("{effect} {}", request.outcome("A, B")));
                let prose: String = text.split('`').step_by(2).collect();
                let mut words = prose.split(|c: char| !c.is_ascii_alphabetic());
                assert!(!words.any(|word| word.starts_with(char::is_lowercase)), "{text}");
                actions += 1;
            }
        }
        assert!(actions > 80, "{actions}");
    }
}
