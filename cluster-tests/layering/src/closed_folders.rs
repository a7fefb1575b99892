//! Finds uses of a folder's modules by files that must not know them.

use std::path::Path;

use crate::tree::ModuleTree;

/// A folder that only its own files and a few others may use. Paths start at the workspace.
pub struct ClosedFolder<'a> {
    pub folder: &'a str,
    /// The other files, or folders, that may use it.
    pub open_to: &'a [&'a str],
}

impl ClosedFolder<'_> {
    /// Returns the uses that break this rule, each as `FILE uses NAMES of FILE`.
    pub fn violations(&self, tree: &ModuleTree) -> Vec<String> {
        let may_use =
            |file: &Path| self.open_to.iter().chain([&self.folder]).any(|path| file.starts_with(path));
        let mut violations = Vec::new();
        for ((from, to), names) in tree.file_uses() {
            if to.starts_with(self.folder) && !may_use(&from) {
                let names = Vec::from_iter(names).join(", ");
                violations.push(format!("{} uses {names} of {}", from.display(), to.display()));
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn use_and_reexport_from_outside_are_reported() {
        let files = [
            ("lib.rs", "mod closed; mod opener; mod other; pub use closed::Report;"),
            ("closed/mod.rs", "mod inner; pub struct Report; pub fn serve() {}"),
            ("closed/inner.rs", "use super::Report;"),
            ("opener.rs", "use crate::closed::serve;"),
            ("other.rs", "fn f() { crate::closed::serve() }"),
        ];
        let read = |path: &Path| {
            files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, source)| (*source).to_owned())
        };
        let tree = ModuleTree::load(Path::new("lib.rs"), &read).unwrap();
        let violations = ClosedFolder { folder: "closed", open_to: &["opener.rs"] }.violations(&tree);
        assert_eq!(
            violations,
            ["lib.rs uses Report of closed/mod.rs", "other.rs uses serve of closed/mod.rs"]
        );
    }
}
