//! The module tree of a crate, and the resolution of paths in it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::source::{self, Module};

/// Returns the content of a file, or `None` if it does not exist.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// Maps each pair (using file, defining file) to the names that the first uses from the second.
pub type FileDependencies = BTreeMap<(PathBuf, PathBuf), BTreeSet<String>>;

/// All modules of a library or binary. The first one is its root.
#[derive(Debug, Default)]
pub struct ModuleTree {
    nodes: Vec<ModuleNode>,
}

#[derive(Debug)]
struct ModuleNode {
    file: PathBuf,
    parent: Option<usize>,
    children: BTreeMap<String, usize>,
    module: Module,
}

/// The target of a path. Modules are identified by their index in the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathTarget {
    Module(usize),
    /// An item: the index of its module, its name, and the associated function or enum variant that the path names, if any.
    Item(usize, String, Option<String>),
    /// A path in another crate.
    Outside(Vec<String>),
}

/// The `use` declarations that are being followed, as pairs of module index and `use` index. Tracking them prevents endless
/// recursion on circular imports.
type FollowedUses = Vec<(usize, usize)>;

impl ModuleTree {
    /// Loads the tree whose root module is in the file `root`.
    pub fn load(root: &Path, read: ReadFile<'_>) -> anyhow::Result<Self> {
        let mut tree = Self::default();
        let folder = root.parent().context("a root without a folder")?;
        let source = read(root).with_context(|| format!("no {}", root.display()))?;
        let module = source::parse_module(&source).with_context(|| root.display().to_string())?;
        tree.add_module(root, folder, None, module, read)?;
        Ok(tree)
    }

    /// Adds a module and all modules below it to the tree. The files of its child modules are in `folder`.
    fn add_module(
        &mut self,
        file: &Path,
        folder: &Path,
        parent: Option<usize>,
        mut module: Module,
        read: ReadFile<'_>,
    ) -> anyhow::Result<usize> {
        let (files, inline) = (std::mem::take(&mut module.files), std::mem::take(&mut module.inline));
        let id = self.nodes.len();
        self.nodes.push(ModuleNode { file: file.to_owned(), parent, children: BTreeMap::new(), module });
        for (name, inner) in inline {
            let child = self.add_module(file, &folder.join(&name), Some(id), inner, read)?;
            self.nodes[id].children.insert(name, child);
        }
        for name in files {
            let below = folder.join(&name);
            let candidates = [below.with_extension("rs"), below.join("mod.rs")];
            let found = candidates.iter().find_map(|file| Some((file, read(file)?)));
            let Some((file, source)) = found else { bail!("no {}", candidates[0].display()) };
            let inner = source::parse_module(&source).with_context(|| file.display().to_string())?;
            let child = self.add_module(file, &below, Some(id), inner, read)?;
            self.nodes[id].children.insert(name, child);
        }
        Ok(id)
    }

    /// Returns the dependencies between the files of this crate.
    pub fn file_dependencies(&self) -> FileDependencies {
        let added_functions = self.functions_added_elsewhere();
        let mut dependencies = FileDependencies::new();
        let mut add_dependency = |from: &PathBuf, to: &PathBuf, name: &str| {
            if from != to {
                dependencies.entry((from.clone(), to.clone())).or_default().insert(name.to_owned());
            }
        };
        for (file, found) in self.resolved_names() {
            let PathTarget::Item(owner, name, function) = found else { continue };
            add_dependency(file, &self.nodes[owner].file, &name);
            let Some(function) = function else { continue };
            let called = format!("{name}::{function}");
            for defining_file in added_functions.get(&(owner, name, function)).into_iter().flatten() {
                add_dependency(file, defining_file, &called);
            }
        }
        dependencies
    }

    /// Like [`Self::file_dependencies`], but a `pub use` counts too.
    pub fn file_uses(&self) -> FileDependencies {
        let mut uses = self.file_dependencies();
        for (id, node) in self.nodes.iter().enumerate() {
            for brought in node.module.uses.iter().filter(|brought| brought.is_public) {
                for found in self.resolve_path(id, &brought.path, &mut FollowedUses::new()) {
                    let (PathTarget::Item(owner, ..) | PathTarget::Module(owner)) = found else { continue };
                    let files = (node.file.clone(), self.nodes[owner].file.clone());
                    uses.entry(files).or_default().extend(brought.path.last().cloned());
                }
            }
        }
        uses
    }

    /// Resolves every path that the crate's code uses, and returns each target with the file that uses it. A `pub use` alone does
    /// not count, because it only re-exports a name.
    fn resolved_names(&self) -> impl Iterator<Item = (&PathBuf, PathTarget)> {
        self.nodes.iter().enumerate().flat_map(move |(id, node)| {
            let private_uses =
                node.module.uses.iter().filter(|brought| !brought.is_public && brought.name.is_some());
            let paths = private_uses.map(|brought| &brought.path).chain(&node.module.paths);
            let found = paths.flat_map(move |path| self.resolve_path(id, path, &mut FollowedUses::new()));
            found.map(|found| (&node.file, found))
        })
    }

    /// Finds the associated functions that are defined in a different file than their type. Maps (the type's module, type name,
    /// function name) to the files that define the function.
    fn functions_added_elsewhere(&self) -> BTreeMap<(usize, String, String), BTreeSet<PathBuf>> {
        let mut added: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (id, node) in self.nodes.iter().enumerate() {
            for (this, function) in &node.module.functions {
                for found in self.resolve_path(id, this, &mut FollowedUses::new()) {
                    if let PathTarget::Item(owner, name, None) = found
                        && self.nodes[owner].file != node.file
                    {
                        added.entry((owner, name, function.clone())).or_default().insert(node.file.clone());
                    }
                }
            }
        }
        added
    }

    /// Returns all paths into other crates with the files that use them. A path that ends in `*` is a glob import.
    pub(crate) fn external_paths(&self) -> BTreeSet<(PathBuf, Vec<String>)> {
        let mut all = BTreeSet::new();
        for (id, node) in self.nodes.iter().enumerate() {
            let uses = node.module.uses.iter().map(|brought| (&brought.path, brought.name.is_none()));
            let paths = node.module.paths.iter().map(|path| (path, false));
            for (path, is_glob) in uses.chain(paths) {
                for found in self.resolve_path(id, path, &mut FollowedUses::new()) {
                    if let PathTarget::Outside(mut path) = found {
                        path.extend(is_glob.then(|| "*".to_owned()));
                        all.insert((node.file.clone(), path));
                    }
                }
            }
        }
        all
    }

    /// Resolves a path in a module. The result has several targets if a name stands for both a module and a function.
    fn resolve_path(&self, from: usize, path: &[String], followed: &mut FollowedUses) -> Vec<PathTarget> {
        let Some((first, rest)) = path.split_first() else { return Vec::new() };
        let mut found = match first.as_str() {
            "crate" => vec![PathTarget::Module(0)],
            "self" => vec![PathTarget::Module(from)],
            "super" => self.parent_module(from),
            "" => vec![PathTarget::Outside(Vec::new())],
            name => self.look_up_name(from, name, followed),
        };
        if found.is_empty() {
            found.push(PathTarget::Outside(vec![first.clone()]));
        }
        for segment in rest {
            if found.iter().any(|found| matches!(found, PathTarget::Module(_))) {
                // The path continues, so the previous segment meant the module, not a function of the same name.
                found.retain(|found| matches!(found, PathTarget::Module(_)));
            }
            found =
                found.into_iter().flat_map(|found| self.resolve_segment(found, segment, followed)).collect();
        }
        found
    }

    /// Returns everything that a path can refer to when `segment` is appended to a prefix that resolved to `found`.
    fn resolve_segment(
        &self,
        found: PathTarget,
        segment: &str,
        followed: &mut FollowedUses,
    ) -> Vec<PathTarget> {
        match found {
            PathTarget::Module(id) if segment == "super" => self.parent_module(id),
            PathTarget::Module(id) => {
                let found = self.look_up_name(id, segment, followed);
                if !found.is_empty() {
                    return found;
                }
                // The name is not defined in the source, so assume that a macro generates it.
                vec![PathTarget::Item(id, segment.to_owned(), None)]
            }
            PathTarget::Item(id, name, function) => {
                vec![PathTarget::Item(id, name, function.or_else(|| Some(segment.to_owned())))]
            }
            PathTarget::Outside(mut path) => {
                path.push(segment.to_owned());
                vec![PathTarget::Outside(path)]
            }
        }
    }

    /// Returns the parent of module `id` as the only target, or no target for the crate root.
    fn parent_module(&self, id: usize) -> Vec<PathTarget> {
        self.nodes[id].parent.map(PathTarget::Module).into_iter().collect()
    }

    /// Returns everything that `name` can refer to in module `id`. Glob imports are searched only if no item, child module or
    /// named import matches.
    fn look_up_name(&self, id: usize, name: &str, followed: &mut FollowedUses) -> Vec<PathTarget> {
        let node = &self.nodes[id];
        let mut found = Vec::new();
        if node.module.items.contains(name) {
            found.push(PathTarget::Item(id, name.to_owned(), None));
        }
        found.extend(node.children.get(name).map(|child| PathTarget::Module(*child)));
        let uses = || node.module.uses.iter().enumerate();
        for (index, brought) in uses().filter(|(_, brought)| brought.name.as_deref() == Some(name)) {
            found.extend(self.follow_use((id, index), &brought.path, None, followed));
        }
        if !found.is_empty() {
            return found;
        }
        for (index, brought) in uses().filter(|(_, brought)| brought.name.is_none()) {
            found.extend(self.follow_use((id, index), &brought.path, Some(name), followed));
        }
        found
    }

    /// Resolves a `use` declaration, or `name` within the target of a glob import. Returns nothing if the declaration is already
    /// being followed.
    fn follow_use(
        &self,
        place: (usize, usize),
        path: &[String],
        name: Option<&str>,
        followed: &mut FollowedUses,
    ) -> Vec<PathTarget> {
        if followed.contains(&place) {
            return Vec::new();
        }
        followed.push(place);
        let mut found = self.resolve_path(place.0, path, followed);
        if let Some(name) = name {
            let modules = found.into_iter().filter_map(|found| match found {
                PathTarget::Module(id) => Some(id),
                _ => None,
            });
            found = modules.flat_map(|id| self.look_up_name(id, name, followed)).collect();
        }
        followed.pop();
        found
    }
}
