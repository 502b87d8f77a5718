//! Sets the rpath to `ROCKSDB_LIB_DIR`, so that the binary finds a prebuilt RocksDB at run time. Without that variable
//! RocksDB is compiled into the binary.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(directory), Err(_)) = (std::env::var("ROCKSDB_LIB_DIR"), std::env::var("ROCKSDB_STATIC")) {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}
