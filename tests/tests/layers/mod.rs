//! Enforces the layers of ARCHITECTURE.md: between crates by `cargo metadata`, and within a crate by its source. The
//! tables are the documentation.

mod imports;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Each crate and the crates of ours that it may depend on, lowest layer first.
const LAYERS: &[(&str, &[&str])] = &[
    ("pintle-base", &[]),
    // Stands in for a crate of openraft's by `[patch.crates-io]`, so it has that one's name.
    ("base2histogram", &[]),
    ("pintle-jws", &[]),
    ("pintle-wire", &["pintle-base"]),
    ("pintle-netlink", &["pintle-base"]),
    ("pintle-proto", &[]),
    ("pintle-api", &["pintle-base", "pintle-jws"]),
    ("pintle-cel", &["pintle-api", "pintle-base"]),
    ("pintle-custom", &["pintle-cel", "pintle-api"]),
    ("pintle-rules", &["pintle-api"]),
    ("pintle-why", &["pintle-rules", "pintle-api"]),
    ("pintle-metrics", &["pintle-base"]),
    ("pintle-logs", &["pintle-base"]),
    ("pintle-backup", &["pintle-base", "pintle-wire"]),
    ("pintle-raft", &["pintle-proto", "pintle-base"]),
    ("pintle-store", &["pintle-raft", "pintle-proto", "pintle-base", "pintle-jws"]),
    // Programs embed this crate, and must not have to compile the API server.
    ("pintle-member", &["pintle-store", "pintle-raft", "pintle-wire", "pintle-base"]),
    ("pintle-client", &["pintle-api", "pintle-proto", "pintle-base", "pintle-rules", "pintle-wire"]),
    ("pintle-kinds", &["pintle-client"]),
    (
        "pintle-apiserver",
        &[
            "pintle-store",
            "pintle-custom",
            "pintle-cel",
            "pintle-api",
            "pintle-proto",
            "pintle-base",
            "pintle-jws",
            "pintle-wire",
        ],
    ),
    (
        "pintle-scheduler",
        &[
            "pintle-kinds",
            "pintle-client",
            "pintle-cel",
            "pintle-api",
            "pintle-proto",
            "pintle-base",
            "pintle-rules",
            "pintle-wire",
        ],
    ),
    (
        "pintle-controllers",
        &[
            "pintle-kinds",
            "pintle-client",
            "pintle-cel",
            "pintle-api",
            "pintle-proto",
            "pintle-base",
            "pintle-rules",
            "pintle-wire",
        ],
    ),
    (
        "pintle-records",
        &["pintle-kinds", "pintle-client", "pintle-metrics", "pintle-logs", "pintle-api", "pintle-base"],
    ),
    ("pintle-dataplane", &["pintle-client", "pintle-api", "pintle-base", "pintle-rules", "pintle-wire"]),
    (
        "pintle-node",
        &[
            "pintle-kinds",
            "pintle-dataplane",
            "pintle-client",
            "pintle-logs",
            "pintle-api",
            "pintle-proto",
            "pintle-base",
            "pintle-rules",
            "pintle-netlink",
            "pintle-wire",
        ],
    ),
    (
        "pintle-dashboard",
        &["pintle-why", "pintle-rules", "pintle-kinds", "pintle-client", "pintle-api", "pintle-proto", "pintle-base"],
    ),
    (
        "pintle-common",
        &[
            "pintle-apiserver",
            "pintle-client",
            "pintle-node",
            "pintle-why",
            "pintle-logs",
            "pintle-backup",
            "pintle-member",
            "pintle-raft",
            "pintle-api",
            "pintle-proto",
            "pintle-wire",
            "pintle-base",
        ],
    ),
    (
        "pintle-cluster",
        &[
            "pintle-common",
            "pintle-apiserver",
            "pintle-node",
            "pintle-member",
            "pintle-store",
            "pintle-raft",
            "pintle-backup",
            "pintle-api",
            "pintle-proto",
            "pintle-netlink",
            "pintle-wire",
            "pintle-base",
        ],
    ),
    (
        "pintle-etcdctl",
        &[
            "pintle-common",
            "pintle-member",
            "pintle-store",
            "pintle-client",
            "pintle-proto",
            "pintle-wire",
            "pintle-base",
        ],
    ),
    ("pintle-local", &["pintle-common", "pintle-node", "pintle-why", "pintle-base"]),
    ("pintle-bench", &["pintle-local", "pintle-common", "pintle-client", "pintle-proto", "pintle-base"]),
    (
        "pintle",
        &[
            "pintle-base",
            "pintle-proto",
            "pintle-api",
            "pintle-raft",
            "pintle-store",
            "pintle-member",
            "pintle-client",
            "pintle-apiserver",
            "pintle-scheduler",
            "pintle-controllers",
            "pintle-node",
            "pintle-why",
            "pintle-dashboard",
            "pintle-logs",
            "pintle-records",
            "pintle-backup",
            "pintle-common",
            "pintle-cluster",
            "pintle-etcdctl",
            "pintle-local",
            "pintle-bench",
            "pintle-wire",
        ],
    ),
    // These two use a server only as a process, so that a change to its crates does not recompile them.
    ("pintle-harness", &["pintle-client", "pintle-proto", "pintle-base"]),
    (
        "pintle-tests",
        &["pintle-harness", "pintle-client", "pintle-backup", "pintle-proto", "pintle-wire", "pintle-base"],
    ),
    (
        "pintle-jepsen",
        &[
            "pintle-harness",
            "pintle-common",
            "pintle-apiserver",
            "pintle-controllers",
            "pintle-store",
            "pintle-rules",
            "pintle-raft",
            "pintle-client",
            "pintle-api",
            "pintle-proto",
            "pintle-wire",
            "pintle-base",
        ],
    ),
    (
        "pintle-fuzz",
        &[
            "pintle-jepsen",
            "pintle-dataplane",
            "pintle-store",
            "pintle-raft",
            "pintle-cel",
            "pintle-custom",
            "pintle-api",
            "pintle-metrics",
            "pintle-logs",
        ],
    ),
];

/// Libraries that one crate alone may see.
const CONFINED: &[(&str, &[&str])] = &[
    ("openraft", &["pintle-raft"]),
    ("bincode", &["pintle-raft"]),
    ("rocksdb", &["pintle-raft", "pintle-store"]),
    (
        "anyhow",
        &[
            "pintle",
            "pintle-member",
            "pintle-common",
            "pintle-cluster",
            "pintle-etcdctl",
            "pintle-local",
            "pintle-bench",
            "pintle-tests",
            "pintle-harness",
            "pintle-jepsen",
        ],
    ),
];

fn metadata() -> serde_json::Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .expect("run cargo metadata");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("metadata is JSON")
}

fn dependencies() -> BTreeMap<String, Vec<String>> {
    let metadata = metadata();
    let names = |package: &serde_json::Value| -> Vec<String> {
        let normal = |dependency: &&serde_json::Value| dependency["kind"].is_null();
        let list = package["dependencies"].as_array().into_iter().flatten().filter(normal);
        list.filter_map(|dependency| dependency["name"].as_str().map(str::to_owned)).collect()
    };
    metadata["packages"]
        .as_array()
        .expect("packages")
        .iter()
        .map(|package| (package["name"].as_str().expect("name").to_owned(), names(package)))
        .collect()
}

#[test]
fn imports_only_point_downwards() {
    let dependencies = dependencies();
    for (name, allowed) in LAYERS {
        let ours = dependencies[*name].iter().filter(|dependency| dependency.starts_with("pintle"));
        for dependency in ours {
            assert!(allowed.contains(&dependency.as_str()), "{name} must not import {dependency}");
        }
    }
}

#[test]
fn imports_within_a_crate_only_point_downwards() {
    for (folder, layers) in imports::MODULE_LAYERS {
        let read =
            |file: &str| fs::read_to_string(format!("{}/../{folder}/src/{file}", env!("CARGO_MANIFEST_DIR"))).ok();
        let violations = imports::violations(&layers.split_whitespace().collect::<Vec<_>>(), &read);
        assert!(violations.is_empty(), "in {folder}/src:\n{}", violations.join("\n"));
    }
}

#[test]
fn product_code_does_not_use_compat() {
    let metadata = metadata();
    for package in metadata["packages"].as_array().expect("packages") {
        let source = Path::new(package["manifest_path"].as_str().expect("manifest")).with_file_name("src");
        if source.join("compat.rs").exists() || source.join("compat").exists() {
            let uses = imports::compat_uses(&|file| fs::read_to_string(source.join(file)).ok());
            assert!(uses.is_empty(), "in {}:\n{}", source.display(), uses.join("\n"));
        }
    }
}

#[test]
fn every_crate_has_a_layer() {
    for name in dependencies().keys() {
        let known = LAYERS.iter().any(|(layer, _)| layer == name);
        assert!(known, "{name} is missing in the layer table");
    }
}

#[test]
fn confined_libraries_stay_in_their_crates() {
    for (name, list) in dependencies() {
        for (library, allowed) in CONFINED {
            let uses = list.iter().any(|dependency| dependency == library);
            assert!(!uses || allowed.contains(&name.as_str()), "{name} must not use {library}");
        }
    }
}
