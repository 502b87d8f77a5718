//! Records `ROCKSDB_LIB_DIR` as a run path, as `cmd/build.rs` does: simulated members link RocksDB, and the binary has
//! to find a shared one without `LD_LIBRARY_PATH`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_compiled_in = variable("ROCKSDB_STATIC").is_some() || variable("ROCKSDB_COMPILE").as_deref() == Some("1");
    if !is_compiled_in && let Some(directory) = variable("ROCKSDB_LIB_DIR") {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}

fn variable(name: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed={name}");
    std::env::var(name).ok()
}
