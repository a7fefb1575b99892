//! Checks the layers that `ARCHITECTURE.md` describes: crates depend only on lower crates, and the modules of a crate have no
//! dependency cycles. The rules themselves are in `tests/layering.rs`.
//!
//! | module | content |
//! |---|---|
//! | `workspace` | the crates of the workspace with their dependencies, from `cargo metadata` |
//! | `dependency_rules` | checks the dependencies between crates |
//! | `source` | parses one file: its definitions and the paths that it uses |
//! | `tree` | the modules of a crate, and the resolution of paths in them |
//! | `cycles` | finds dependency cycles between files, and between modules with all their files |
//! | `closed_folders` | finds uses of a folder by files that must not know it |
//! | `forbidden_names` | finds uses of external names that a crate must not use |
//!
//! # Limits
//! The checks miss:
//! * Methods that are called on anything but `self`, and types that the code does not name. A file that uses a value
//!   usually names its type somewhere, and the check of whole modules covers the other files of that type's folder.
//! * Code that a macro generates, except for paths in the macro's arguments.
//! * Paths in strings, as in `#[serde(with = "…")]`.
//! * Traits that are imported by `*` and used only for their methods.
//!
//! A path that starts with a local variable or a type parameter is mistaken for an item of the same name that was imported by
//! `*`. `#[path]` attributes are not supported: loading such a module fails with an error.

mod closed_folders;
mod cycles;
mod dependency_rules;
mod forbidden_names;
mod source;
mod tree;
mod workspace;

pub use closed_folders::ClosedFolder;
pub use cycles::{Cycle, find_cycles, module_dependencies};
pub use dependency_rules::{CrateRule, rule_violations};
pub use forbidden_names::forbidden_uses;
pub use tree::{FileDependencies, ModuleTree, ReadFile};
pub use workspace::{Package, packages};
