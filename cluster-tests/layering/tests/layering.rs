//! Checks the dependency rules that `ARCHITECTURE.md` describes.

#![allow(clippy::disallowed_methods, reason = "the checks read the source files")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use raftmq_layering::{
    ClosedFolder, CrateRule, Cycle, ModuleTree, Package, find_cycles, forbidden_uses, module_dependencies,
    packages, rule_violations,
};

/// The crates that each crate may use, from the lowest to the highest layer.
const CRATE_RULES: &[CrateRule<'_>] = &[
    CrateRule { name: "layering", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "world", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "message", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "filter", may_use: &[], tests_may_use: &[] },
    CrateRule { name: "tls", may_use: &["world"], tests_may_use: &[] },
    CrateRule { name: "features", may_use: &["tls"], tests_may_use: &[] },
    CrateRule { name: "access", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "archive", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "store", may_use: &["message", "world"], tests_may_use: &["features"] },
    CrateRule {
        name: "raft",
        may_use: &["store", "message", "world"],
        tests_may_use: &["features", "testkit"],
    },
    CrateRule {
        name: "broker",
        may_use: &["access", "archive", "raft", "store", "filter", "message", "world"],
        tests_may_use: &["features", "testkit"],
    },
    CrateRule { name: "remoting", may_use: &["world"], tests_may_use: &["message"] },
    CrateRule { name: "grpc", may_use: &["message", "world"], tests_may_use: &[] },
    CrateRule { name: "api", may_use: &["access", "message"], tests_may_use: &[] },
    CrateRule {
        name: "cluster",
        may_use: &["access", "api", "broker", "message", "raft", "remoting", "world"],
        tests_may_use: &["features"],
    },
    CrateRule {
        name: "front",
        may_use: &["access", "broker", "cluster", "grpc", "remoting", "raft", "store", "message", "world"],
        tests_may_use: &["features", "testkit"],
    },
    CrateRule {
        name: "client",
        may_use: &["tls", "remoting", "message", "world"],
        tests_may_use: &["features", "testkit"],
    },
    CrateRule { name: "namesrv", may_use: &["access", "remoting", "message", "world"], tests_may_use: &[] },
    CrateRule { name: "web", may_use: &["api", "message"], tests_may_use: &[] },
    CrateRule {
        name: "service",
        may_use: &[
            "access", "api", "broker", "client", "cluster", "front", "message", "raft", "remoting", "store",
            "world",
        ],
        tests_may_use: &["features"],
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
            "access", "service", "api", "web", "tls", "bench", "broker", "client", "cluster", "front",
            "grpc", "message", "migrate", "namesrv", "raft", "store", "world",
        ],
        tests_may_use: &["features"],
    },
    CrateRule {
        name: "sim",
        may_use: &[
            "archive", "src", "api", "checks", "client", "grpc", "message", "remoting", "tls", "world",
        ],
        tests_may_use: &["features"],
    },
    CrateRule {
        name: "cluster-tests",
        may_use: &["checks", "client", "grpc", "remoting", "message"],
        tests_may_use: &["features", "api", "broker", "testkit"],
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

/// No front imports another. Only the files that hand connections to a protocol know it, and the handlers of
/// remoting requests serve nothing but that protocol, so the operators' service cannot reach them either.
const FRONTS: &[ClosedFolder<'_>] = &[
    ClosedFolder {
        folder: "crates/front/src/grpc",
        open_to: &[
            "crates/front/src/broker_server.rs",
            "crates/front/src/client_port.rs",
            "crates/front/src/member_sync.rs",
        ],
    },
    ClosedFolder {
        folder: "crates/front/src/remoting",
        open_to: &["crates/front/src/client_port.rs", "crates/front/src/member_sync.rs"],
    },
    ClosedFolder { folder: "crates/front/src/remoting/handlers", open_to: &["crates/front/src/remoting"] },
];

/// The operators' service changes topics and consumer groups with the broker's types, and not with these.
const FORBIDDEN_IN_SERVICE: &[&str] = &[
    "raftmq_remoting::body::MessageRequestMode",
    "raftmq_remoting::body::SubscriptionGroupConfig",
    "raftmq_remoting::body::TopicConfig",
    "raftmq_remoting::header",
];

/// The modules directly in these folders are subjects rather than layers. They use each other in a circle,
/// although their files do not. The list is sorted, and should only get shorter.
const FOLDERS_WITH_CIRCLES: [&str; 2] = ["raft/src", "store/src"];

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

fn trees_of(name: &str) -> Vec<ModuleTree> {
    module_trees(all_packages().iter().find(|package| package.name == name).expect("the crate exists"))
}

#[test]
fn crates_depend_only_on_lower_crates() {
    let violations = rule_violations(&all_packages(), CRATE_RULES, EXCLUSIVE_DEPENDENCIES);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn files_of_a_crate_have_no_cycles() {
    let violations: Vec<String> = all_packages()
        .iter()
        .flat_map(module_trees)
        .flat_map(|tree| find_cycles(&tree.file_dependencies()))
        .map(|cycle: Cycle| cycle.to_string())
        .collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn modules_with_all_their_files_have_no_cycles() {
    let mut unused_exemptions = Vec::from(FOLDERS_WITH_CIRCLES.map(Path::new));
    let mut violations = Vec::new();
    for tree in all_packages().iter().flat_map(module_trees) {
        for cycle in find_cycles(&module_dependencies(&tree.file_dependencies())) {
            let folder =
                cycle.files.first().and_then(|module| module.parent()).expect("a module is in a folder");
            unused_exemptions.retain(|exempt| *exempt != folder);
            if !FOLDERS_WITH_CIRCLES.map(Path::new).contains(&folder) {
                violations.push(cycle.to_string());
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(unused_exemptions.is_empty(), "remove {unused_exemptions:?} from FOLDERS_WITH_CIRCLES");
}

#[test]
fn no_front_imports_another() {
    let mut violations = Vec::new();
    for tree in trees_of("front") {
        for front in FRONTS {
            assert!(workspace_dir().join(front.folder).is_dir(), "{} has moved", front.folder);
            violations.extend(front.violations(&tree));
        }
    }
    violations.extend(trees_of("service").iter().flat_map(|tree| forbidden_uses(tree, FORBIDDEN_IN_SERVICE)));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Returns the lines of the crate `name` that contain one of `patterns`, except those of tests and those below `exempt_folders`.
fn lines_with(name: &str, patterns: &[&str], exempt_folders: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    let files: BTreeSet<PathBuf> = trees_of(name)
        .iter()
        .flat_map(|tree| tree.file_dependencies().into_keys())
        .flat_map(|(user, used)| [user, used])
        .collect();
    assert!(!files.is_empty());
    for file in files.iter().filter(|file| !exempt_folders.iter().any(|folder| file.starts_with(folder))) {
        let source = std::fs::read_to_string(workspace_dir().join(file)).expect("a file of the crate");
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let found = code.lines().filter(|line| patterns.iter().any(|pattern| line.contains(pattern)));
        lines.extend(found.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    lines
}

#[test]
fn only_the_leader_folder_proposes() {
    let proposals = [
        ".propose_for(",
        ".propose_freeing_space(",
        "group().propose(",
        "group.propose(",
        "group().submit(",
        "group.submit(",
    ];
    assert!(!lines_with("broker", &proposals, &[]).is_empty(), "the methods that propose have new names");
    let violations = ["broker", "cluster", "front", "service", "src"]
        .map(|name| lines_with(name, &proposals, &["crates/broker/src/leader"]))
        .concat();
    assert!(violations.is_empty(), "write through a `Leadership` instead:\n{}", violations.join("\n"));
}

#[test]
fn only_one_module_tests_the_prefixes_of_queue_names() {
    // `LIGHT_QUEUE_PREFIX` is also the name under which all light queues are counted, so only tests for it are forbidden.
    let prefixes = [
        "RETRY_PREFIX",
        "DLQ_PREFIX",
        "_with(LIGHT_QUEUE_PREFIX",
        "_prefix(LIGHT_QUEUE_PREFIX",
        "::LIGHT_QUEUE_PREFIX)",
        "\"%RETRY%",
        "\"%DLQ%",
        "(\"%LMQ%",
    ];
    assert!(!lines_with("message", &prefixes, &[]).is_empty(), "the prefixes have new names");
    let is_of_server = |package: &Package| {
        !package.roots.is_empty()
            && !package
                .roots
                .iter()
                .any(|root| root.starts_with("client") || root.starts_with("cluster-tests"))
    };
    let violations: Vec<_> = all_packages()
        .into_iter()
        .filter(is_of_server)
        .flat_map(|package| lines_with(&package.name, &prefixes, &["crates/protocol/message/src/topic.rs"]))
        .collect();
    assert!(
        violations.is_empty(),
        "ask `QueueKind` or `raftmq_message::topic` instead:\n{}",
        violations.join("\n")
    );
}

#[test]
fn broker_crate_uses_no_protocol_and_no_socket() {
    let violations: Vec<_> =
        trees_of("broker").iter().flat_map(|tree| forbidden_uses(tree, FORBIDDEN_IN_BROKER)).collect();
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

#[test]
fn no_test_is_in_a_target_that_cargo_does_not_test() {
    let untested = all_packages()
        .into_iter()
        .map(|package| Package { roots: package.untested_roots.clone(), ..package });
    let trees: Vec<_> = untested.flat_map(|package| module_trees(&package)).collect();
    assert!(!trees.is_empty(), "Cargo names the targets without tests differently");
    for (file, _) in trees.iter().flat_map(|tree| tree.file_dependencies().into_keys()) {
        let source = std::fs::read_to_string(workspace_dir().join(&file)).expect("a file of the crate");
        let has_tests = ["#[cfg(test)]", "#[test]", "#[tokio::test"].iter().any(|mark| source.contains(mark));
        assert!(!has_tests, "the tests of {} never run: remove `test = false`", file.display());
    }
}

/// Returns the Rust files below a folder.
fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder of the workspace");
    let paths = entries.map(|entry| entry.expect("a readable folder").path());
    let files = paths.flat_map(|path| match path.is_dir() {
        true if path.ends_with("target") || path.ends_with("node_modules") => Vec::new(),
        true => rust_files(&path),
        false => vec![path],
    });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

#[test]
fn every_ignored_test_is_run_by_a_command_or_is_a_tool() {
    // These write files, take their input from a variable, or only measure.
    let tools = ["fn write_the_", "fn fresh_sequences_", "fn one_sequence(", "fn measure_"];
    let workspace = workspace_dir();
    let folders = ["client", "cluster-tests", "crates", "raft", "src", "store"];
    for file in folders.iter().flat_map(|folder| rust_files(&workspace.join(folder))) {
        let has_second_tier = ["cluster-tests/sim/tests/simulations", "cluster-tests/tests/processes/matrix"]
            .iter()
            .any(|folder| file.starts_with(workspace.join(folder)));
        let source = std::fs::read_to_string(&file).expect("a file of the workspace");
        let module = file.strip_prefix(workspace.join("cluster-tests/tests/processes")).ok();
        for (line, test) in source.lines().zip(source.lines().skip(1)) {
            let Some(attribute) = line.trim().strip_prefix("#[ignore") else { continue };
            let reason = attribute.trim_start_matches([' ', '=', '"']);
            // `scripts/check/upgrade` selects its tests by these words.
            let is_upgrade = module
                .map(|module| format!("{} {test}", module.display()))
                .is_some_and(|name| name.contains("upgrade") || name.contains("last_release"));
            let is_known = is_upgrade || tools.iter().any(|tool| test.trim().starts_with(tool));
            let is_long = has_second_tier && reason.starts_with("second tier");
            assert!(is_known || is_long, "no command runs an ignored test of {}: {reason}", file.display());
        }
    }
}

/// Returns each crate that the tests of a selection are built from, with its features.
fn features_of(selection: &str) -> BTreeSet<String> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = std::process::Command::new(cargo)
        .args(["tree", "--offline", "--prefix=none", "--format={p} {f}", selection])
        .current_dir(workspace_dir())
        .output()
        .expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn tests_of_the_large_crates_share_their_compiled_dependencies() {
    let of_workspace = features_of("--workspace");
    for name in ["", "-broker", "-cluster", "-cluster-tests", "-front", "-raft", "-service", "-sim", "-store"]
    {
        let own = features_of(&format!("--package=raftmq{name}"));
        let differing: Vec<_> = own.difference(&of_workspace).collect();
        assert!(
            differing.is_empty(),
            "give these their other features in cluster-tests/features: {differing:#?}"
        );
    }
}
