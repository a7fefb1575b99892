//! Dependency cycles between the files of a crate, and between its modules with all their files.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::tree::FileDependencies;

/// A set of files that all depend on each other, directly or through others of the set.
#[derive(Debug, PartialEq, Eq)]
pub struct Cycle {
    /// The files of the cycle, at least two.
    pub files: BTreeSet<PathBuf>,
    /// The dependencies among these files, with the names that cause them.
    pub dependencies: FileDependencies,
}

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "a cycle of {} modules:", self.files.len())?;
        for ((from, to), names) in &self.dependencies {
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            writeln!(f, "  {} uses {} of {}", from.display(), names.join(", "), to.display())?;
        }
        Ok(())
    }
}

/// Returns all dependency cycles between files.
pub fn find_cycles(dependencies: &FileDependencies) -> Vec<Cycle> {
    let mut unvisited: BTreeSet<&Path> = dependencies.keys().map(|(from, _)| from.as_path()).collect();
    let mut cycles = Vec::new();
    while let Some(file) = unvisited.pop_first() {
        let reachable = reachable_files(dependencies, file);
        if !reachable.contains(file) {
            continue;
        }
        let mut files: BTreeSet<PathBuf> = reachable.into_iter().map(Path::to_owned).collect();
        files.retain(|other| reachable_files(dependencies, other).contains(file));
        if files.len() > 1 {
            unvisited.retain(|other| !files.contains(*other));
            let mut dependencies = dependencies.clone();
            dependencies.retain(|(from, to), _| files.contains(from) && files.contains(to));
            cycles.push(Cycle { files, dependencies });
        }
    }
    cycles
}

/// Returns the dependencies between sibling modules, each of which stands for all its files. A module is named by
/// its path without `.rs`.
///
/// Cycles between files alone miss a circle through a folder. Callers import a type from one file of the folder,
/// and call methods that its other files define. No path names those other files, so nothing leads to what they use.
pub fn module_dependencies(files: &FileDependencies) -> FileDependencies {
    let mut modules = FileDependencies::new();
    for ((from, to), names) in files {
        if let Some(siblings) = sibling_modules(&module_of(from), &module_of(to)) {
            modules.entry(siblings).or_default().extend(names.iter().cloned());
        }
    }
    modules
}

fn module_of(file: &Path) -> PathBuf {
    let is_of_folder = ["mod.rs", "lib.rs", "main.rs"].iter().any(|name| file.ends_with(name));
    match file.parent() {
        Some(folder) if is_of_folder => folder.to_owned(),
        _ => file.with_extension(""),
    }
}

/// Returns the two siblings that contain these modules, or `None` if one module contains the other.
fn sibling_modules(from: &Path, to: &Path) -> Option<(PathBuf, PathBuf)> {
    let shared = from.iter().zip(to).position(|(from_part, to_part)| from_part != to_part)?;
    Some((from.iter().take(shared + 1).collect(), to.iter().take(shared + 1).collect()))
}

/// Returns the files on which `from` depends, directly or through others.
fn reachable_files<'a>(dependencies: &'a FileDependencies, from: &'a Path) -> BTreeSet<&'a Path> {
    let mut reachable = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        let later = dependencies.range((file.to_owned(), PathBuf::new())..).map(|(files, _)| files);
        let to = later.take_while(|(from, _)| from == file).map(|(_, to)| to.as_path());
        next.extend(to.filter(|to| reachable.insert(*to)));
    }
    reachable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::ModuleTree;

    /// Returns descriptions of the dependency cycles in a crate that consists of these files (name and source).
    fn cycles_in(files: &[(&str, &str)]) -> Vec<String> {
        find_cycles(&dependencies_in(files)).iter().map(Cycle::to_string).collect()
    }

    fn dependencies_in(files: &[(&str, &str)]) -> FileDependencies {
        let read = |path: &Path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, source)| (*source).to_owned())
        };
        let tree = ModuleTree::load(Path::new("lib.rs"), &read).unwrap();
        tree.file_dependencies()
    }

    const NO_CYCLES: [&str; 0] = [];

    #[test]
    fn two_files_that_use_each_other_are_reported_with_names() {
        let files = [
            ("lib.rs", "mod a; mod b; mod c;"),
            ("a.rs", "use crate::b::B; pub struct A(B);"),
            ("b.rs", "pub struct B; fn f() { super::a::A; }"),
            ("c.rs", "use crate::a::A; use crate::b::B;"),
        ];
        let expected = "a cycle of 2 modules:\n  a.rs uses B of b.rs\n  b.rs uses A of a.rs\n";
        assert_eq!(cycles_in(&files), [expected]);
    }

    #[test]
    fn longer_cycle_is_reported_once() {
        let files = [
            ("lib.rs", "mod a; mod b; mod c; mod d; mod e;"),
            ("a.rs", "use crate::b::B; pub struct A;"),
            ("b.rs", "use crate::c::C; pub struct B;"),
            ("c.rs", "use crate::a::A; use crate::d::D; pub struct C;"),
            ("d.rs", "use crate::e::E; pub struct D;"),
            ("e.rs", "use crate::d::D; pub struct E;"),
        ];
        let cycles = cycles_in(&files);
        assert_eq!(cycles.len(), 2);
        assert!(
            cycles[0].starts_with("a cycle of 3 modules") && cycles[1].starts_with("a cycle of 2 modules")
        );
    }

    #[test]
    fn reexported_name_resolves_to_its_definition() {
        let files = [
            ("lib.rs", "mod a; mod b; pub use a::A; pub use b::{B, *};"),
            ("a.rs", "pub struct A;"),
            ("b.rs", "use crate::A; pub struct B(A); pub struct C;"),
        ];
        assert_eq!(cycles_in(&files), NO_CYCLES);
        let files = [files[0], ("a.rs", "use crate::C; pub struct A;"), files[2]];
        assert_eq!(cycles_in(&files).len(), 1, "the re-exports hide nothing");
    }

    #[test]
    fn parent_with_only_modules_is_in_no_cycle() {
        let files = [
            ("lib.rs", "mod p; fn f() { p::A; }"),
            ("p/mod.rs", "mod a; mod b; pub use a::A; use std::fmt;"),
            ("p/a.rs", "use super::b::B; use super::fmt; pub struct A;"),
            ("p/b.rs", "pub(in super::super) struct B;"),
        ];
        assert_eq!(cycles_in(&files), NO_CYCLES);
    }

    #[test]
    fn parent_and_child_that_use_each_other_are_a_cycle() {
        let parent = "mod a; pub struct Node; fn f() { a::visit(); }";
        let child = "use super::Node; pub fn visit(_: Node) {}";
        assert_eq!(cycles_in(&[("lib.rs", parent), ("a.rs", child)]).len(), 1);
        let all = "use super::*; pub fn visit(_: Node) {}";
        assert_eq!(cycles_in(&[("lib.rs", parent), ("a.rs", all)]).len(), 1);
        let shown = "mod a; pub use a::visit; pub struct Node; fn f() { visit(); }";
        assert_eq!(cycles_in(&[("lib.rs", shown), ("a.rs", child)]).len(), 1);
        let shown_only = "mod a; pub use a::visit; pub struct Node;";
        assert_eq!(cycles_in(&[("lib.rs", shown_only), ("a.rs", child)]), NO_CYCLES);
    }

    #[test]
    fn test_code_does_not_count() {
        let files = [
            ("lib.rs", "mod a; mod b;"),
            ("a.rs", "use crate::b::B; pub struct A; #[cfg(test)] mod tests;"),
            ("a/tests.rs", "use super::*;"),
            ("b.rs", "pub struct B; #[cfg(test)] mod tests { use crate::a::A; }"),
        ];
        assert_eq!(cycles_in(&files), NO_CYCLES);
    }

    #[test]
    fn method_belongs_to_file_that_defines_it() {
        let files = [
            ("lib.rs", "mod a; mod b;"),
            ("a.rs", "pub struct A; impl A { pub fn f(&self) { self.g() } }"),
            ("b.rs", "use crate::a::A; impl A { pub fn g(&self) {} }"),
        ];
        let expected = "a cycle of 2 modules:\n  a.rs uses A::g of b.rs\n  b.rs uses A of a.rs\n";
        assert_eq!(cycles_in(&files), [expected]);
    }

    #[test]
    fn circle_through_a_folder_is_a_cycle_of_modules() {
        let files = [
            ("lib.rs", "mod a; mod b; mod p;"),
            ("a.rs", "use crate::p::Member; pub struct A; fn f(member: Member) { member.act() }"),
            ("b.rs", "use crate::a::A; pub struct B(A);"),
            ("p/mod.rs", "mod member; mod acting; pub use member::Member;"),
            ("p/member.rs", "pub struct Member;"),
            ("p/acting.rs", "use crate::b::B; impl super::Member { pub fn act(&self) { B; } }"),
        ];
        assert_eq!(cycles_in(&files), NO_CYCLES);
        let cycles = find_cycles(&module_dependencies(&dependencies_in(&files)));
        let expected = "a cycle of 3 modules:\n  a uses Member of p\n  b uses A of a\n  p uses B of b\n";
        assert_eq!(cycles.iter().map(Cycle::to_string).collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn module_and_function_may_share_name() {
        let files = [
            ("lib.rs", "mod send; pub use send::send; mod b;"),
            ("send.rs", "use crate::b::B; pub fn send() {}"),
            ("b.rs", "pub struct B; fn f() { crate::send(); }"),
        ];
        assert_eq!(cycles_in(&files).len(), 1);
    }
}
