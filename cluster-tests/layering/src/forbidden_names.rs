//! Finds uses of external names that a crate must not use.

use crate::tree::ModuleTree;

/// Returns the uses of forbidden paths, each as `FILE uses PATH`.
pub fn forbidden_uses(tree: &ModuleTree, forbidden: &[&str]) -> Vec<String> {
    let forbidden: Vec<Vec<&str>> = forbidden.iter().map(|path| path.split("::").collect()).collect();
    let is_forbidden = |path: &[String]| forbidden.iter().any(|forbidden| is_forbidden_path(path, forbidden));
    let uses = tree.external_paths().into_iter().filter(|(_, path)| is_forbidden(path));
    uses.map(|(file, path)| format!("{} uses {}", file.display(), path.join("::"))).collect()
}

/// Returns true if `path` starts with the forbidden path, or is a glob import from one of its ancestors, as `tokio::*` is for
/// `tokio::net`.
fn is_forbidden_path(path: &[String], forbidden: &[&str]) -> bool {
    match path.split_last() {
        Some((last, before)) if last == "*" => before.iter().zip(forbidden).all(|(a, b)| a == b),
        _ => path.len() >= forbidden.len() && path.iter().zip(forbidden).all(|(a, b)| a == b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forbidden_uses_in(source: &str) -> Vec<String> {
        let tree = ModuleTree::load("lib.rs".as_ref(), &|_| Some(source.to_owned())).unwrap();
        forbidden_uses(&tree, &["tokio::net", "raftmq_world::Stream"])
    }

    #[test]
    fn forbidden_name_is_found_however_it_is_imported() {
        let sources = [
            "fn f() { tokio::net::lookup_host(); }",
            "use tokio::{net::TcpStream, sync};",
            "use tokio::net as n;",
            "use tokio as t; fn f(_: t::net::TcpStream) {}",
            "use raftmq_world::*;",
            "pub use raftmq_world::Stream;",
            "fn f() { select! { x = ::tokio::net::lookup_host() => {} } }",
        ];
        for source in sources {
            assert!(!forbidden_uses_in(source).is_empty(), "{source}");
        }
        assert_eq!(forbidden_uses_in(sources[0]), ["lib.rs uses tokio::net::lookup_host"]);
    }

    #[test]
    fn other_names_are_allowed() {
        assert_eq!(
            forbidden_uses_in("use tokio::sync::*; use raftmq_world::World; mod net { fn Stream() {} }"),
            [""; 0]
        );
    }
}
