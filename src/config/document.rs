//! Describes the settings for people.

use super::settings::{SETTINGS, Scope, Setting};

fn scope_text(scope: Scope) -> &'static str {
    match scope {
        Scope::Node => "this node; a change applies when the node starts again",
        Scope::Fixed => "the broker group; the value cannot change after the broker group was created",
        Scope::Group => {
            "the broker group; `raftmq settings set` changes the value while the broker group runs"
        }
    }
}

/// Describes one setting in full.
pub(crate) fn explain(setting: &Setting) -> String {
    let facts = [
        ("value", setting.unit.to_owned()),
        ("default", setting.default.to_owned()),
        ("scope", scope_text(setting.scope).to_owned()),
        ("flag", format!("--{}", setting.flag())),
        ("variable", setting.variable()),
        ("RocketMQ", setting.rocketmq.to_owned()),
    ];
    let facts = facts.into_iter().filter(|(_, fact)| !fact.is_empty());
    let facts: String = facts.map(|(name, fact)| format!("\n  {name:<10}{fact}")).collect();
    format!("{}: {}.\n{facts}", setting.key, setting.meaning)
}

/// Lists every key with the first sentence of its meaning.
pub(crate) fn overview() -> String {
    let line = |setting: &Setting| {
        format!("{:<31}{}", setting.key, setting.meaning.split(". ").next().unwrap_or_default())
    };
    SETTINGS.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the tables of `docs/reference/configuration.md`.
#[cfg(test)]
pub(super) fn markdown() -> String {
    let code =
        |text: &str| if text.is_empty() { String::new() } else { format!("`{}`", text.replace('|', "\\|")) };
    let sections = [
        (Scope::Node, "Settings of a node", "A change applies when the node starts again."),
        (
            Scope::Fixed,
            "Fixed settings of a broker group",
            "All nodes need the same values. A node refuses to start with other values.",
        ),
        (
            Scope::Group,
            "Settings of a broker group",
            "You can [change these settings while the broker group runs](#change-a-setting-of-a-broker-group).",
        ),
    ];
    let section = |(scope, title, introduction)| {
        let row = |s: &Setting| {
            let other_name =
                if s.rocketmq.is_empty() { String::new() } else { format!("<br>(`{}`)", s.rocketmq) };
            format!("| `{}`{other_name} | {} | {} | {} |\n", s.key, code(s.unit), code(s.default), s.meaning)
        };
        let rows: String = SETTINGS.iter().filter(|setting| setting.scope == scope).map(row).collect();
        format!(
            "## {title}\n\n{introduction}\n\n| key (RocketMQ's name) | value | default | meaning |\n|---|---|---|---|\n{rows}"
        )
    };
    sections.map(section).join("\n")
}
