//! Parses one source file: the definitions of its modules, and the paths that its production code uses.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use proc_macro2::{TokenStream, TokenTree};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Ident, ImplItem, Item, Meta, Token, TraitItem, Type, UseTree, Visibility};

/// The segments of a path, including `crate`, `self` and `super`. The first segment is empty if the path begins with `::`.
pub(crate) type Path = Vec<String>;

/// The content of one module, without code that is compiled only for tests.
#[derive(Debug, Default)]
pub(crate) struct Module {
    /// Names that the module defines.
    pub(crate) items: BTreeSet<String>,
    /// Child modules within the same file.
    pub(crate) inline: BTreeMap<String, Module>,
    /// Child modules with files of their own.
    pub(crate) files: BTreeSet<String>,
    pub(crate) uses: Vec<Import>,
    /// Paths in the code. A call `self.method()` counts as the path `Self::method`.
    pub(crate) paths: BTreeSet<Path>,
    /// The functions of inherent `impl` blocks in this module, each with the path of its type.
    pub(crate) functions: Vec<(Path, String)>,
}

/// One name that a `use` declaration imports.
#[derive(Debug)]
pub(crate) struct Import {
    pub(crate) path: Path,
    /// The name in this module, or `None` for a glob import.
    pub(crate) name: Option<String>,
    /// True for `pub use` and its restricted forms.
    pub(crate) is_public: bool,
}

/// Parses the source text of a file.
pub(crate) fn parse_module(source: &str) -> anyhow::Result<Module> {
    let file = syn::parse_file(source).context("not Rust")?;
    let mut reader = ModuleParser::default();
    file.items.iter().for_each(|item| reader.visit_item(item));
    Ok(reader.module)
}

#[derive(Default)]
struct ModuleParser {
    module: Module,
    /// The type of the surrounding `impl` block.
    self_type: Option<Path>,
}

impl<'ast> Visit<'ast> for ModuleParser {
    fn visit_item(&mut self, item: &'ast Item) {
        let (attrs, name) = attributes_and_name(item);
        if is_test_only(attrs) {
            return;
        }
        self.module.items.extend(name.map(Ident::to_string));
        visit::visit_item(self, item);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        let name = item.ident.to_string();
        let Some((_, items)) = &item.content else {
            self.module.files.insert(name);
            return;
        };
        let mut inner = Self::default();
        items.iter().for_each(|item| inner.visit_item(item));
        self.module.inline.insert(name, inner.module);
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        let prefix = if item.leading_colon.is_some() { vec![String::new()] } else { Vec::new() };
        let is_public = !matches!(item.vis, Visibility::Inherited);
        self.add_use(&item.tree, prefix, is_public);
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        let self_type = match &*item.self_ty {
            Type::Path(this) => Some(segments(&this.path)),
            _ => None,
        };
        if let (Some(this), None) = (&self_type, &item.trait_) {
            for item in &item.items {
                if let ImplItem::Fn(function) = item {
                    self.module.functions.push((this.clone(), function.sig.ident.to_string()));
                }
            }
        }
        let outer_type = std::mem::replace(&mut self.self_type, self_type);
        visit::visit_item_impl(self, item);
        self.self_type = outer_type;
    }

    fn visit_impl_item(&mut self, item: &'ast ImplItem) {
        let attrs = match item {
            ImplItem::Const(item) => &item.attrs,
            ImplItem::Fn(item) => &item.attrs,
            ImplItem::Type(item) => &item.attrs,
            _ => return visit::visit_impl_item(self, item),
        };
        if !is_test_only(attrs) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_trait_item(&mut self, item: &'ast TraitItem) {
        if !matches!(item, TraitItem::Fn(function) if is_test_only(&function.attrs)) {
            visit::visit_trait_item(self, item);
        }
    }

    fn visit_field(&mut self, field: &'ast syn::Field) {
        if !is_test_only(&field.attrs) {
            visit::visit_field(self, field);
        }
    }

    fn visit_field_value(&mut self, value: &'ast syn::FieldValue) {
        if !is_test_only(&value.attrs) {
            visit::visit_field_value(self, value);
        }
    }

    fn visit_variant(&mut self, variant: &'ast syn::Variant) {
        if !is_test_only(&variant.attrs) {
            visit::visit_variant(self, variant);
        }
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if !is_test_only(&arm.attrs) {
            visit::visit_arm(self, arm);
        }
    }

    fn visit_local(&mut self, local: &'ast syn::Local) {
        if !is_test_only(&local.attrs) {
            visit::visit_local(self, local);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.add_path(segments(path));
        visit::visit_path(self, path);
    }

    fn visit_pat_ident(&mut self, pattern: &'ast syn::PatIdent) {
        // An identifier in a pattern can name an item, such as a constant, or bind a new variable. Capitalized ones are taken to
        // be items.
        let name = pattern.ident.to_string();
        if name.starts_with(|first: char| first.is_uppercase()) {
            self.add_path(vec![name]);
        }
        visit::visit_pat_ident(self, pattern);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        if matches!(&*call.receiver, Expr::Path(receiver) if receiver.path.is_ident("self")) {
            self.add_path(vec!["Self".to_owned(), call.method.to_string()]);
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        self.add_token_paths(call.tokens.clone());
        visit::visit_macro(self, call);
    }

    fn visit_attribute(&mut self, attribute: &'ast Attribute) {
        if let Meta::List(list) = &attribute.meta {
            self.add_token_paths(list.tokens.clone());
        }
    }

    /// Ignores the path in `pub(in path)`, which is not a dependency.
    fn visit_visibility(&mut self, _: &'ast Visibility) {}
}

impl ModuleParser {
    /// Records each import in a `use` tree. `path` is the prefix that leads to `tree`, and `is_public` marks a re-export.
    fn add_use(&mut self, tree: &UseTree, mut path: Path, is_public: bool) {
        match tree {
            UseTree::Path(inner) => {
                path.push(inner.ident.to_string());
                self.add_use(&inner.tree, path, is_public);
            }
            UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.add_use(tree, path.clone(), is_public));
            }
            UseTree::Glob(_) => self.module.uses.push(Import { path, name: None, is_public }),
            UseTree::Name(name) if name.ident == "self" => {
                self.module.uses.push(Import { name: path.last().cloned(), path, is_public });
            }
            UseTree::Name(name) => {
                path.push(name.ident.to_string());
                self.module.uses.push(Import { path, name: Some(name.ident.to_string()), is_public });
            }
            UseTree::Rename(renamed) => {
                if renamed.ident != "self" {
                    path.push(renamed.ident.to_string());
                }
                self.module.uses.push(Import { path, name: Some(renamed.rename.to_string()), is_public });
            }
        }
    }

    /// Records that the module mentions `path`, replacing a leading `Self` with the type of the surrounding `impl` block.
    fn add_path(&mut self, mut path: Path) {
        if path.first().is_some_and(|first| first == "Self") {
            let Some(self_type) = &self.self_type else { return };
            path.splice(..1, self_type.iter().cloned());
        }
        self.module.paths.insert(path);
    }

    /// Adds the paths in tokens that `syn` does not parse, such as the arguments of macros.
    fn add_token_paths(&mut self, tokens: TokenStream) {
        let mut path = Path::new();
        // The punctuation since the last identifier.
        let mut between = String::new();
        for token in tokens {
            match token {
                TokenTree::Ident(ident) if between == "::" && !path.is_empty() => {
                    path.push(ident.to_string());
                    between.clear();
                }
                TokenTree::Ident(ident) => {
                    self.finish_path(&mut path);
                    let is_field = between.ends_with('.') && !between.ends_with("..");
                    let is_variable = between.ends_with('$') && ident != "crate";
                    let is_lifetime = between.ends_with('\'');
                    if !is_field && !is_variable && !is_lifetime {
                        path.push(ident.to_string());
                    }
                    between.clear();
                }
                TokenTree::Punct(punct) => between.push(punct.as_char()),
                TokenTree::Literal(_) => {
                    self.finish_path(&mut path);
                    between.clear();
                }
                TokenTree::Group(group) => {
                    self.finish_path(&mut path);
                    between.clear();
                    self.add_token_paths(group.stream());
                }
            }
        }
        self.finish_path(&mut path);
    }

    /// Records the segments collected in `path` as one path, if there are any, and clears it.
    fn finish_path(&mut self, path: &mut Path) {
        if !path.is_empty() {
            self.add_path(std::mem::take(path));
        }
    }
}

/// Returns the names in `path`. A leading `::` becomes an empty first name.
fn segments(path: &syn::Path) -> Path {
    let outside = path.leading_colon.as_ref().map(|_| String::new());
    outside.into_iter().chain(path.segments.iter().map(|segment| segment.ident.to_string())).collect()
}

/// Returns the attributes of an item, and the name that it defines, if any.
fn attributes_and_name(item: &Item) -> (&[Attribute], Option<&Ident>) {
    match item {
        Item::Const(item) => (&item.attrs, Some(&item.ident)),
        Item::Enum(item) => (&item.attrs, Some(&item.ident)),
        Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
        Item::Macro(item) => (&item.attrs, item.ident.as_ref()),
        Item::Static(item) => (&item.attrs, Some(&item.ident)),
        Item::Struct(item) => (&item.attrs, Some(&item.ident)),
        Item::Trait(item) => (&item.attrs, Some(&item.ident)),
        Item::Type(item) => (&item.attrs, Some(&item.ident)),
        Item::Union(item) => (&item.attrs, Some(&item.ident)),
        Item::Impl(item) => (&item.attrs, None),
        Item::Mod(item) => (&item.attrs, None),
        Item::Use(item) => (&item.attrs, None),
        _ => (&[], None),
    }
}

/// Returns true if these attributes restrict an item to test builds.
fn is_test_only(attrs: &[Attribute]) -> bool {
    attrs.iter().any(|attribute| {
        attribute.path().is_ident("cfg") && attribute.parse_args().is_ok_and(|meta| requires_test(&meta))
    })
}

/// Returns true if this `cfg` condition can hold only in a test build.
fn requires_test(condition: &Meta) -> bool {
    let Meta::List(list) = condition else { return condition.path().is_ident("test") };
    let Ok(parts) = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated) else {
        return false;
    };
    let mut parts = parts.iter();
    (list.path.is_ident("all") && parts.any(requires_test))
        || (list.path.is_ident("any") && parts.len() > 0 && parts.all(requires_test))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths_in(source: &str) -> Vec<String> {
        parse_module(source).unwrap().paths.iter().map(|path| path.join("::")).collect()
    }

    #[test]
    fn test_only_code_is_left_out() {
        let source = "
            #[cfg(test)] use crate::a::A;
            #[cfg(all(unix, test))] mod b { fn f() { crate::a::f() } }
            #[cfg(test)] mod tests;
            #[cfg(any(test, unix))] mod kept;
            #[cfg(not(test))] mod kept_too;
            struct S { #[cfg(test)] a: crate::a::A }
            impl S { #[cfg(test)] fn f() { crate::a::f() } }
            fn f() { #[cfg(test)] let x = crate::a::f(); }
        ";
        let module = parse_module(source).unwrap();
        assert!(module.uses.is_empty() && module.inline.is_empty());
        assert_eq!(module.files.iter().collect::<Vec<_>>(), ["kept", "kept_too"]);
        assert_eq!(paths_in(source), ["S"]);
    }

    #[test]
    fn paths_are_found_in_code_types_macros_and_attributes() {
        let source = "
            #[thing(with = crate::a::Attribute)]
            struct S(Vec<crate::a::Type>);
            fn f() { tell!(x.field, crate::a::in_macro(y), 'l', $var, $crate::a::Shown); ::std::f(); }
        ";
        let expected = [
            "::std::f",
            "Vec",
            "crate::a::Attribute",
            "crate::a::Shown",
            "crate::a::Type",
            "crate::a::in_macro",
            "tell",
            "with",
            "x",
            "y",
        ];
        assert_eq!(paths_in(source), expected);
    }

    #[test]
    fn self_resolves_to_impl_type() {
        let source = "impl a::T<'_> { fn f(&self) { self.g(); Self::h(); other.i() } }";
        assert_eq!(paths_in(source), ["a::T", "a::T::g", "a::T::h", "other", "self"]);
        assert_eq!(
            parse_module(source).unwrap().functions,
            [(vec!["a".to_owned(), "T".to_owned()], "f".to_owned())]
        );
    }
}
