//! Settings of etcd that a standalone member must take: sockets, address families, DNS discovery, restarts with other
//! flags, large requests; and its own backups.

use std::process::Command;

use nix::sys::signal::Signal;
use pintle_base::testing::skip;
use pintle_tests::store::Store;
use pintle_tests::{Ran, can_run_containers, etcd, pintle, ran, root, tool};

fn etcdctl_at(endpoint: &str, arguments: &[&str]) -> Ran {
    ran(etcd::command(&tool("sid", "etcdctl")).arg(format!("--endpoints={endpoint}")).args(arguments))
}

fn run(arguments: &[&str]) -> Ran {
    ran(etcd::command(&pintle()).args(arguments))
}

fn restart(store: &mut Store, at: usize, flags: &[&str]) {
    store.signal(at, Signal::SIGKILL);
    store.ended(at);
    store.start(at, flags);
}

#[test]
fn a_unix_socket_is_served_also_after_a_crash() {
    let mut store = Store::new(1).steady();
    let socket = format!("unix://{}", store.home.path().join("store.sock").display());
    let flags = [format!("--listen-client-urls={socket}"), format!("--advertise-client-urls={socket}")];
    let flags = flags.each_ref().map(String::as_str);
    store.start(0, &flags);
    store.until_all_ready();
    etcdctl_at(&socket, &["put", "a", "1"]).ok();
    restart(&mut store, 0, &flags);
    store.until("it serves again", || etcdctl_at(&socket, &["get", "a"]).stdout == "a\n1\n");
    assert!(!store.log(0).contains("plain text"), "{}", store.log(0));
}

#[test]
fn the_wildcard_address_serves_both_families() {
    if let Err(error) = std::net::TcpListener::bind("[::1]:0") {
        return skip(format!("no IPv6 loopback: {error}"));
    }
    let mut store = Store::new(1).steady();
    let port = store.members[0].client;
    store.start(0, &[&format!("--listen-client-urls=http://0.0.0.0:{port}")]);
    store.until_all_ready();
    etcdctl_at(&format!("http://[::1]:{port}"), &["put", "a", "1"]).ok();
    assert_eq!(store.etcdctl(&["get", "a"]).ok(), "a\n1\n");
}

#[test]
fn a_member_with_data_ignores_the_flags_of_the_bootstrap() {
    let mut store = Store::new(3).steady();
    store.start_all();
    store.etcdctl(&["put", "a", "1"]).ok();
    restart(&mut store, 0, &["--initial-cluster-state=existing", "--initial-cluster="]);
    restart(&mut store, 1, &["--name=renamed"]);
    restart(&mut store, 2, &["--initial-cluster=", "--discovery-srv=gone.invalid"]);
    for at in 0..3 {
        store.until("it serves again", || store.etcdctl_of(&[at], &["put", "a", "2"]).code == 0);
    }
    store.until("the new name is published", || store.etcdctl(&["member", "list"]).stdout.contains(", renamed, "));
    assert_eq!(store.etcdctl(&["member", "list"]).ok().lines().count(), 3);
}

#[test]
fn three_members_find_each_other_in_dns() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let store = Store::new(1);
    let mut command = Command::new("timeout");
    command.args(["--kill-after=5", "300"]).arg(root().join("scripts/lib/isolated")).arg("python3");
    command.arg(root().join("tests/data/discovery_srv.py")).arg(&store.program).arg(tool("sid", "etcdctl"));
    let members = ran(command.current_dir(store.home.path())).ok();
    for name in ["a", "b", "c"] {
        assert!(members.contains(&format!("started, {name}, http://localhost:")), "{members}");
    }
}

#[test]
fn a_request_of_ten_megabytes_is_replicated() {
    let mut store = Store::new(3).steady();
    (0..3).for_each(|at| store.start(at, &["--max-request-bytes=10485760"]));
    store.until_all_ready();
    let follower = (store.leader() + 1) % 3;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let put = async {
        use pintle_proto::etcdserverpb::{PutRequest, kv_client::KvClient};
        let mut client = KvClient::connect(format!("http://127.0.0.1:{}", store.members[follower].client)).await?;
        client
            .put(PutRequest { key: "a".into(), value: vec![b'x'; 10_000_000].into(), ..PutRequest::default() })
            .await?;
        anyhow::Ok(())
    };
    runtime.block_on(put).expect("a write");
    for at in 0..3 {
        assert_eq!(store.etcdctl_of(&[at], &["get", "a", "--print-value-only"]).ok().len(), 10_000_001);
    }
}

#[test]
fn a_standalone_store_is_restored_to_a_moment_between_its_backups() {
    let mut store = Store::new(1).steady();
    let path = |name: &str| store.home.path().join(name).display().to_string();
    let (secret, backups, exported) = (path("secret"), path("backups"), path("exported.db"));
    std::fs::write(&secret, run(&["backup", "secret", "--new"]).ok()).expect("write the secret");
    store.start(0, &[&format!("--backup-secret-file={secret}"), &format!("--backup-directory={backups}")]);
    store.until("a backup is saved", || store.log(0).contains("saved a backup"));
    let lease = store.etcdctl(&["lease", "grant", "1000"]).ok().split(' ').nth(1).expect("an id").to_owned();
    store.etcdctl(&["put", "kept", "1"]).ok();
    store.etcdctl(&["put", "leased", "old"]).ok();
    store.etcdctl(&["put", "leased", "new", &format!("--lease={lease}")]).ok();
    let recorded = |revision: i64| {
        let names = std::fs::read_dir(format!("{backups}/changes")).into_iter().flatten().flatten();
        let name = names.map(|file| file.file_name().to_string_lossy().into_owned());
        name.filter(|name| name.ends_with(".changes")).any(|name| name.split('-').nth(2) == Some(&revision.to_string()))
    };
    store.until("the changes are recorded", || recorded(4));
    let moment = ran(Command::new("date").args(["--utc", "+%FT%T.%NZ"])).ok();
    store.etcdctl(&["del", "", "--prefix"]).ok();
    store.until("the mistake is recorded", || recorded(5));
    let secret_flag = format!("--secret-file={secret}");
    run(&["backup", "verify", &backups, &secret_flag]).ok();
    run(&["backup", "export", &backups, &exported, &secret_flag, "--to", moment.trim()]).ok();

    let mut restored = Store::new(1).steady();
    let flags = restored.flags(0);
    let of_restore =
        ["--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise"];
    let flags = flags.iter().map(String::as_str).filter(|flag| of_restore.iter().any(|name| flag.starts_with(name)));
    run(&["store", "snapshot", "restore", &exported].into_iter().chain(flags).collect::<Vec<_>>()).ok();
    restored.start_all();
    assert_eq!(restored.etcdctl(&["get", "", "--prefix"]).ok(), "kept\n1\n");
}

#[test]
fn exit_runs_no_library_destructors_while_threads_may_use_rocksdb() {
    let mut store = Store::new(1).steady();
    // With this, the dynamic loader logs each library's constructors and destructors.
    store.start_with_env(0, &[], &[("LD_DEBUG", "files")]);
    store.until_all_ready();

    store.signal(0, Signal::SIGTERM);
    assert_eq!(store.ended(0), Some(0));
    let log = store.log(0);
    assert!(log.contains("calling init:") && log.contains("server stopped"), "{log}");
    assert!(!log.contains("calling fini:"), "{log}");
}
