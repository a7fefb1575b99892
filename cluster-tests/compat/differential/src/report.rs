//! Groups similar differences between RaftMQ's and the Java broker's replies, and formats them as reports. Each group (*kind*)
//! keeps one example that can be run again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use crate::cases::{Case, CasePart};
use crate::compare::{AcceptedDifference, Difference};

/// A line of the report lists the ids of at most this many probes (requests under test).
const LISTED_PROBES_MAX: usize = 12;

/// The key by which differences are grouped: the fields `subject`, `role`, `code`, `at`, `java` and `ours` of a [`Difference`],
/// simplified by [`difference_kind`].
pub type DifferenceKind = (String, CasePart, i64, String, String, String);

/// A summary of all differences of one kind.
#[derive(Debug, Clone)]
pub struct DifferenceGroup {
    /// The number of differences of this kind.
    pub count: usize,
    /// The difference of this kind that has the shortest script to reproduce it.
    pub example: Difference,
    /// The test case in which the example difference occurred.
    pub case: Case,
    /// The ids of the first probes with this difference.
    pub probes: Vec<String>,
    /// True if the difference occurred again when its test case was repeated.
    pub confirmed: bool,
}

/// All differences of a run, by kind.
#[derive(Debug, Default)]
pub struct Findings {
    pub groups: BTreeMap<DifferenceKind, DifferenceGroup>,
}

/// Returns the key by which differences are grouped. It ignores numbers in the path, such as queue ids. It also ignores the
/// differing values, unless they are response codes.
pub fn difference_kind(difference: &Difference) -> DifferenceKind {
    let Difference { subject, role, code, at, java, ours, .. } = difference.clone();
    let (java, ours) = if at == "code" { (java, ours) } else { (String::new(), String::new()) };
    (subject, role, code, mask_numbers(&at), java, ours)
}

/// Replaces each run of digits with one `#`.
fn mask_numbers(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match character {
            '0'..='9' if out.ends_with('#') => {}
            '0'..='9' => out.push('#'),
            other => out.push(other),
        }
    }
    out
}

impl Findings {
    /// Adds a difference that occurred in a case.
    pub fn add(&mut self, case: &Case, difference: &Difference) {
        let found = self.groups.entry(difference_kind(difference)).or_insert_with(|| DifferenceGroup {
            count: 0,
            example: difference.clone(),
            case: case.clone(),
            probes: Vec::new(),
            confirmed: false,
        });
        found.count += 1;
        if found.probes.len() < LISTED_PROBES_MAX && !found.probes.contains(&difference.probe) {
            found.probes.push(difference.probe.clone());
        }
        if difference.case.len() < found.example.case.len() {
            (found.example, found.case) = (difference.clone(), case.clone());
        }
    }

    /// Formats all kinds as tab-separated lines.
    pub fn to_tsv(&self) -> String {
        let mut out =
            "about\tpart\tcode\tat\tjava\tours\tother java\tcount\tseen again\texample\tprobes\tscript\trequest\n"
                .to_owned();
        for ((subject, role, code, ..), found) in &self.groups {
            let Difference { at, java, ours, .. } = &found.example;
            let (others, example) = (found.example.others.join(","), &found.example.probe);
            let (count, again, probes) = (found.count, found.confirmed, found.probes.join(" , "));
            let role = format!("{role:?}").to_lowercase();
            let columns = [
                subject,
                &role,
                &code.to_string(),
                at,
                java,
                ours,
                &others,
                &count.to_string(),
                &again.to_string(),
                example,
                &probes,
                &found.example.case,
                &found.example.request,
            ];
            let columns: Vec<_> = columns.iter().map(|column| column.replace(['\t', '\n'], " ")).collect();
            out.push_str(&columns.join("\t"));
            out.push('\n');
        }
        out
    }

    /// Formats the kinds that were reproduced (`confirmed`) as readable text, the most frequent first. Kinds that differ only in
    /// their subject, such as the request field under test, share one entry.
    pub fn to_text(&self) -> String {
        let mut alike = BTreeMap::<_, Vec<(&String, &DifferenceGroup)>>::new();
        for ((subject, role, code, at, java, ours), found) in
            self.groups.iter().filter(|(_, found)| found.confirmed)
        {
            alike.entry((role, code, at, java, ours)).or_default().push((subject, found));
        }
        let mut alike: Vec<_> = alike.into_iter().collect();
        alike.sort_by_key(|(_, all)| {
            std::cmp::Reverse(all.iter().map(|(_, found)| found.count).sum::<usize>())
        });
        let mut out = String::new();
        for ((role, code, at, ..), all) in alike {
            let count: usize = all.iter().map(|(_, found)| found.count).sum();
            let Some((subject, found)) = all.iter().min_by_key(|(_, found)| found.example.case.len()) else {
                continue;
            };
            let more = if all.len() > 1 { format!(" and {} more", all.len() - 1) } else { String::new() };
            let Difference { java, ours, others, .. } = &found.example;
            let (role, others) = (format!("{role:?}").to_lowercase(), others.join(", "));
            let _ = writeln!(
                out,
                "{role} {code} {at}: java {java} (others: {others}), ours {ours}; {count} times, {subject}{more}"
            );
            let _ = writeln!(out, "    --only '{}'", found.example.probe);
            let _ = writeln!(out, "    {} -> {}", found.example.case, found.example.request);
        }
        out
    }
}

/// Formats the accepted differences as a table in Markdown.
pub fn accepted_table(accepted: &[AcceptedDifference]) -> String {
    let mut rows = Vec::<(BTreeSet<Option<i64>>, &AcceptedDifference)>::new();
    for entry in accepted {
        let mut codes: BTreeSet<_> = entry.codes.iter().copied().map(Some).collect();
        if codes.is_empty() {
            codes.insert(None);
        }
        match rows.iter_mut().find(|(_, row)| row.what == entry.what && row.why == entry.why) {
            Some((all, _)) => all.append(&mut codes),
            None => rows.push((codes, entry)),
        }
    }
    let mut out = "| request codes | difference | reason |\n|---|---|---|\n".to_owned();
    for (codes, entry) in rows {
        let codes = codes.into_iter().map(|code| code.map_or("any".into(), |code| code.to_string()));
        let codes = codes.collect::<Vec<_>>().join(", ");
        let _ = writeln!(
            out,
            "| {codes} | {} | {} |",
            entry.what.replace('|', "\\|"),
            entry.why.replace('|', "\\|")
        );
    }
    out
}
