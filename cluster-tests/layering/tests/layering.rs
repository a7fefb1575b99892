//! Checks the dependency rules that `ARCHITECTURE.md` describes.

#![allow(clippy::disallowed_methods, reason = "the checks read the source files")]

use std::path::{Path, PathBuf};

use raftmq_layering::{
    CrateRule, Cycle, ModuleTree, Package, find_cycles, forbidden_uses, packages, rule_violations,
};

/// The crates that each crate may use, from the lowest to the highest layer.
const CRATE_RULES: &[CrateRule<'_>] = &[
    CrateRule { name: "layering", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "world", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "message", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "filter", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "tls", may_use: &["world"], tests_may_use: &[] },
    CrateRule { name: "access", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "archive", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "store", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "raft", may_use: &["store", "message", "world"], tests_may_use: &["testkit"] },
    CrateRule {
        name: "broker",
        may_use: &["access", "archive", "raft", "store", "filter", "message", "world"],
        tests_may_use: &["testkit"],
    },
    CrateRule { name: "remoting", may_use: &["world"], tests_may_use: &["message"] },
    CrateRule { name: "grpc", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule {
        name: "front",
        may_use: &["access", "broker", "grpc", "remoting", "raft", "store", "message", "world"],
        tests_may_use: &["testkit"],
    },
    CrateRule {
        name: "client",
        may_use: &["tls", "remoting", "message", "world"],
        tests_may_use: &["testkit"],
    },
    CrateRule { name: "namesrv", may_use: &["access", "remoting", "message", "world"], tests_may_use: &[] },
    CrateRule { name: "api", may_use: &["access", "message"], tests_may_use: &[] },
    CrateRule { name: "web", may_use: &["api", "message"], tests_may_use: &[] },
    CrateRule {
        name: "service",
        may_use: &[
            "access", "api", "broker", "client", "front", "message", "raft", "remoting", "store", "world",
        ],
        tests_may_use: &[],
    },
    CrateRule { name: "migrate", may_use: &["access", "remoting", "message", "world"], tests_may_use: &[] },
    CrateRule {
        name: "bench",
        may_use: &["client", "grpc", "remoting", "message", "world"],
        tests_may_use: &[],
    },
    CrateRule {
        name: "checks",
        may_use: &["client", "grpc", "remoting", "message", "world"],
        tests_may_use: &[],
    },
    CrateRule { name: "testkit", may_use: &["raft", "remoting", "store", "world"], tests_may_use: &[] },
    CrateRule {
        name: "src",
        may_use: &[
            "access", "service", "api", "web", "tls", "bench", "broker", "client", "front", "grpc",
            "message", "migrate", "namesrv", "raft", "store", "world",
        ],
        tests_may_use: &[],
    },
    CrateRule {
        name: "sim",
        may_use: &[
            "archive", "src", "api", "checks", "client", "grpc", "message", "remoting", "tls", "world",
        ],
        tests_may_use: &[],
    },
    CrateRule {
        name: "cluster-tests",
        may_use: &["checks", "client", "grpc", "remoting", "message"],
        tests_may_use: &["testkit"],
    },
    CrateRule {
        name: "fuzz-targets",
        may_use: &[
            "access", "api", "broker", "client", "filter", "grpc", "message", "namesrv", "raft", "remoting",
            "store", "world",
        ],
        tests_may_use: &[],
    },
    CrateRule { name: "differential", may_use: &[], tests_may_use: &["cluster-tests"] },
];

/// External crates that only one crate of the workspace may use.
const EXCLUSIVE_DEPENDENCIES: &[(&str, &str)] = &[("openraft", "raft"), ("rustls", "tls")];

/// External names that the crate `broker` must not use, because it has to stay independent of the wire protocol and of sockets.
const FORBIDDEN_IN_BROKER: &[&str] = &[
    "raftmq_remoting",
    "raftmq_world::Accepted",
    "raftmq_world::Acceptor",
    "raftmq_world::Listener",
    "raftmq_world::Network",
    "raftmq_world::ReadHalf",
    "raftmq_world::Stream",
    "raftmq_world::World",
    "raftmq_world::WriteHalf",
    "std::net::TcpListener",
    "std::net::TcpStream",
    "std::net::UdpSocket",
    "std::os::unix::net",
    "tokio::net",
];

fn workspace_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the crate is two folders deep in the workspace")
        .to_owned()
}

fn all_packages() -> Vec<Package> {
    packages(&workspace_dir()).expect("Cargo knows the workspace")
}

fn module_trees(package: &Package) -> Vec<ModuleTree> {
    let workspace = workspace_dir();
    let read = |path: &Path| std::fs::read_to_string(workspace.join(path)).ok();
    package.roots.iter().map(|root| ModuleTree::load(root, &read).expect("it compiles")).collect()
}

#[test]
fn crates_depend_only_on_lower_crates() {
    let violations = rule_violations(&all_packages(), CRATE_RULES, EXCLUSIVE_DEPENDENCIES);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn modules_of_a_crate_have_no_cycles() {
    let violations: Vec<String> = all_packages()
        .iter()
        .flat_map(module_trees)
        .flat_map(|tree| find_cycles(&tree.file_dependencies()))
        .map(|cycle: Cycle| cycle.to_string())
        .collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn broker_crate_uses_no_protocol_and_no_socket() {
    let packages = all_packages();
    let broker = packages.iter().find(|package| package.name == "broker").expect("the crate `broker`");
    let violations: Vec<_> =
        module_trees(broker).iter().flat_map(|tree| forbidden_uses(tree, FORBIDDEN_IN_BROKER)).collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn only_raft_crate_uses_openraft() {
    let outside = all_packages().into_iter().filter(|package| package.name != "raft");
    let violations: Vec<_> = outside
        .flat_map(|package| module_trees(&package))
        .flat_map(|tree| forbidden_uses(&tree, &["openraft", "raftmq_raft::openraft"]))
        .collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
