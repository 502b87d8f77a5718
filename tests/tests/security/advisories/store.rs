//! Advisories of etcd that need a real process. The others are in `store/src/tests`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use pintle_tests::ran;
use pintle_tests::store::Store;

use crate::operations::servers::contains;

/// CVE-2020-15113, CVE-2021-28235, GHSA-528j-9r78-wffx, GHSA-vjg6-93fv-qv64.
#[test]
fn store_keeps_passwords_out_of_its_files_and_its_directory_private() {
    let mut store = Store::new(1).steady();
    let data = store.home.path().join("m0");
    fs::create_dir(&data).expect("mkdir");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o777)).expect("chmod");
    store.start(0, &["--bcrypt-cost=4", "--log-level=debug"]);
    store.until_all_ready();
    assert_eq!(fs::metadata(&data).expect("metadata").permissions().mode() & 0o777, 0o700);

    store.etcdctl(&["user", "add", "ann:password-marker"]).ok();
    store.etcdctl(&["user", "grant-role", "ann", "root"]).ok();
    store.etcdctl(&["user", "add", "certified", "--no-password"]).ok();
    store.enable_auth();
    let put_as = |user| store.etcdctl(&["--user", user, "put", "key", "value-marker"]);
    contains(&put_as("ann:wrong-password-marker").fails(), "authentication failed");
    contains(&put_as("certified:password-marker").fails(), "password was given for no password user");
    put_as("ann:password-marker").ok();
    store.kill_all();

    // The home has both the data and the log. The value shows that the search can read the data.
    let files_with = |text| ran(Command::new("grep").args(["-rlaF", text]).arg(store.home.path())).stdout;
    contains(&files_with("value-marker"), "/m0/");
    assert_eq!(files_with("password-marker"), "");
}

/// GHSA-pm3m-32r3-7mfh.
#[test]
fn negative_compaction_retention_is_refused_or_reported() {
    let mut store = Store::new(1).steady();
    store.start(0, &["--auto-compaction-retention=-1"]);
    assert_ne!(store.ended(0), Some(0));
    contains(&store.log(0), "is no time");

    store.start(0, &["--auto-compaction-retention=-1", "--auto-compaction-mode=revision"]);
    store.until_all_ready();
    contains(&store.log(0), "is negative, so history is never compacted");
}
