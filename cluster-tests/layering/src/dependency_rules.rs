//! Checks the dependencies between the crates of the workspace.

use crate::workspace::Package;

/// The crates of the workspace that one crate may depend on.
#[derive(Clone, Copy, Debug)]
pub struct CrateRule<'a> {
    /// The crate's folder.
    pub name: &'a str,
    /// The crates that this crate may depend on. The rules of those crates must come earlier in the list of rules.
    pub may_use: &'a [&'a str],
    /// Further crates that only the tests of this crate may depend on.
    pub tests_may_use: &'a [&'a str],
}

/// Returns an error message for each violation of the rules. Each pair in `exclusive` names an external crate and the only crate
/// of the workspace that may use it.
pub fn rule_violations(
    packages: &[Package],
    rules: &[CrateRule<'_>],
    exclusive: &[(&str, &str)],
) -> Vec<String> {
    let mut violations = rule_mistakes(packages, rules);
    for package in packages {
        let Some(rule) = rules.iter().find(|rule| rule.name == package.name) else {
            violations.push(format!("{} has no rule", package.name));
            continue;
        };
        let is_workspace_crate = |name: &str| packages.iter().any(|package| package.name == name);
        let is_allowed = |name: &str| !is_workspace_crate(name) || rule.may_use.contains(&name);
        for name in package.dependencies.iter().filter(|name| !is_allowed(name)) {
            violations.push(format!("{} uses {name}, which its rule does not allow", package.name));
        }
        for name in package.dev_dependencies.iter().filter(|name| !is_allowed(name)) {
            if !rule.tests_may_use.contains(&name.as_str()) {
                violations
                    .push(format!("the tests of {} use {name}, which its rule does not allow", package.name));
            }
        }
        for (name, owner) in exclusive {
            let mut all = package.dependencies.iter().chain(&package.dev_dependencies);
            if package.name != *owner && all.any(|other| other == name) {
                violations.push(format!("{} uses {name}, which only {owner} may use", package.name));
            }
        }
    }
    violations
}

/// Validates the rules themselves. Reports a rule for a crate that does not exist, and a rule that allows a dependency on a crate
/// that is not listed before it.
fn rule_mistakes(packages: &[Package], rules: &[CrateRule<'_>]) -> Vec<String> {
    let mut errors = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        if !packages.iter().any(|package| package.name == rule.name) {
            errors.push(format!("{} has a rule but is not in the workspace", rule.name));
        }
        for name in rule.may_use {
            if !rules[..index].iter().any(|below| below.name == *name) {
                errors.push(format!(
                    "the rule of {} allows {name}, whose own rule does not come earlier",
                    rule.name
                ));
            }
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[&str], dev_dependencies: &[&str]) -> Package {
        let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        let (dependencies, dev_dependencies) = (owned(dependencies), owned(dev_dependencies));
        Package {
            name: name.to_owned(),
            dependencies,
            dev_dependencies,
            roots: Vec::new(),
            untested_roots: Vec::new(),
        }
    }

    const RULES: [CrateRule<'_>; 3] = [
        CrateRule { name: "message", may_use: &[], tests_may_use: &[] },
        CrateRule { name: "raft", may_use: &[], tests_may_use: &["message"] },
        CrateRule { name: "src", may_use: &["raft"], tests_may_use: &[] },
    ];

    #[test]
    fn allowed_dependencies_are_accepted() {
        let packages = [
            package("message", &["bytes"], &[]),
            package("raft", &["openraft"], &["message"]),
            package("src", &["raft"], &["raft"]),
        ];
        assert_eq!(rule_violations(&packages, &RULES, &[("openraft", "raft")]), [""; 0]);
    }

    #[test]
    fn forbidden_dependency_is_reported_with_both_crates() {
        let packages = [
            package("message", &["src"], &["openraft"]),
            package("raft", &["message"], &["src"]),
            package("src", &["message"], &[]),
        ];
        let expected = [
            "message uses src, which its rule does not allow",
            "message uses openraft, which only raft may use",
            "raft uses message, which its rule does not allow",
            "the tests of raft use src, which its rule does not allow",
            "src uses message, which its rule does not allow",
        ];
        assert_eq!(rule_violations(&packages, &RULES, &[("openraft", "raft")]), expected);
    }

    #[test]
    fn missing_crates_and_upward_rules_are_reported() {
        let upward = [
            CrateRule { name: "message", may_use: &["src"], tests_may_use: &[] },
            CrateRule { name: "src", may_use: &[], tests_may_use: &[] },
        ];
        let packages = [package("src", &[], &[]), package("raft", &[], &[])];
        let expected = [
            "message has a rule but is not in the workspace",
            "the rule of message allows src, whose own rule does not come earlier",
            "raft has no rule",
        ];
        assert_eq!(rule_violations(&packages, &upward, &[]), expected);
    }
}
