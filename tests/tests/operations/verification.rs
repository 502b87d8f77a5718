//! Test restores: by `pintle backup verify`, and on the schedule of servers and of a standalone store.

use pintle_base::testing::skip;
use pintle_tests::{free_ports, pintle, ran};

use crate::operations::credentials;
use crate::operations::seaweed::{self, Seaweed};
use crate::operations::servers::{ENCRYPTION, Servers, contains, now, refused};

const ENCRYPTED: &str = "security: {encryption-provider-config: HOME/encryption.yaml}";
const VERIFIED: &str = "Backups were last restored as a test";
const CRD: &str = "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.example.com}, \
    spec: {group: example.com, scope: Namespaced, names: {plural: things, kind: Thing}, \
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";

fn store(servers: &Servers, line: &str) {
    credentials::store(servers, 'a', "a/admin.kubeconfig", line).ok();
}

/// The path of the newest file of server `a` that matches `pattern`.
fn last_file(servers: &Servers, pattern: &str) -> String {
    servers.shell(&format!("ls a/data/backups/{pattern} | tail -n 1")).ok().trim().to_owned()
}

#[test]
fn verify_reads_every_object_and_file_and_leaves_nothing_behind() {
    let servers = Servers::found("a", ENCRYPTED);
    servers.write("secret", &servers.at('a', "backup secret").ok());
    servers.shell("mkdir tmp").ok();
    let verify = |arguments: &str| {
        let line = format!("backup verify {arguments} --secret-file secret");
        ran(servers.command(&pintle(), &line).env("TMPDIR", servers.path("tmp")))
    };
    servers.kubectl('a', "create secret generic password --from-literal=x=hunter2").ok();
    servers.apply('a', &format!("---\n{CRD}"));
    servers.apply('a', "---\n{apiVersion: example.com/v1, kind: Thing, metadata: {name: one}}");
    servers.at('a', "backup save").ok();
    // A backup serves only the moments after its name, which is rounded up to a second.
    servers.shell("sleep 2").ok();
    let healthy = now();
    servers.create('a', "closes-the-segment");
    servers.until("that moment is recorded", || verify(&format!("a/data/backups --to {healthy}")).code == 0);
    contains(&verify("a/data/backups").stderr, "1 of them encrypted");
    refused(verify("a/data/backups --to 2001-01-01T00:00:00Z"), 3, "cannot be restored");
    refused(servers.at('a', "backup verify --secret-file secret"), 2, "name a file, directory or bucket");

    // Both are only in the recorded changes.
    store(&servers, "put /registry/example.com/things/default/broken hunter2");
    servers.until("the custom resource is a warning", || {
        let verified = verify("a/data/backups");
        verified.code == 0 && verified.stderr.contains("could not decode 1 object: /registry/example.com/things/")
    });
    store(&servers, "put /registry/secrets/default/lost k8s:enc:aesgcm:v1:gone:hunter2");
    servers.until("the Secret fails the verification", || verify("a/data/backups").code == 1);
    let failed = verify("a/data/backups");
    assert!(!format!("{failed:?}").contains("hunter2"), "{failed:?}");
    refused(failed, 1, "/registry/secrets/default/lost (no known key decrypts it");

    // That moment needs neither the first backup nor the last changes.
    servers.stop("a");
    let files = [last_file(&servers, "changes/*.changes"), last_file(&servers, "*-scheduled-*")];
    servers.shell(&format!("truncate --size=-1 {}", files.join(" "))).ok();
    let damaged = verify(&format!("a/data/backups --to {healthy}"));
    for file in &files {
        contains(&damaged.stdout, &format!("damaged: {}", file.trim_start_matches("a/data/backups/")));
    }
    refused(damaged, 1, "can be restored, but files are damaged (2)");
    assert_eq!(servers.shell("ls -A tmp").ok(), "");
}

#[test]
fn backups_verify_after_a_key_change_that_no_backup_has() {
    let servers = Servers::found("a", ENCRYPTED);
    servers.kubectl('a', "create secret generic old --from-literal=x=1").ok();
    servers.at('a', "backup save").ok();
    servers.stop("a");
    let two_keys = ENCRYPTION.replace("keys: [", "keys: [{name: two, secret: YW5vdGhlciAxNiBieXRlcw==}, ");
    servers.write("encryption.yaml", &two_keys);
    servers.start("a");
    servers.kubectl('a', "create secret generic new --from-literal=x=2").ok();

    servers.write("secret", &servers.at('a', "backup secret").ok());
    servers.until("both Secrets are read", || {
        let verified = servers.run("backup verify a/data/backups --secret-file secret");
        assert_eq!(verified.code, 0, "{verified:?}");
        verified.stderr.contains("2 of them encrypted")
    });
}

#[test]
fn failed_verification_is_an_alert_until_one_succeeds_also_across_a_restart() {
    let servers = Servers::found("a", "alerts: {after: 1s}");
    contains(&servers.at('a', "status").stdout, "No server has restored the backups as a test yet");
    servers.at('a', "backup save").ok();
    contains(&servers.at('a', "backup verify").ok(), "is intact");
    servers.until("the status shows it", || servers.at('a', "status").stdout.contains(VERIFIED));

    let file = last_file(&servers, "*-scheduled-*");
    servers.shell(&format!("truncate --size=-1 {file}")).ok();
    refused(servers.at('a', "backup verify"), 1, "take a new backup, and delete them");
    servers.stop("a");
    servers.start("a");
    servers.until("the alert fires", || servers.at('a', "alerts").stdout.contains("BackupUnverified"));
    let status = servers.at('a', "status");
    contains(&status.stdout, "backup verification fails on a");
    contains(&status.stdout, VERIFIED);
    assert!(!servers.at('a', "alerts").stdout.contains("BackupFailing"));

    servers.shell(&format!("rm {file}")).ok();
    servers.at('a', "backup verify").ok();
    servers.wait_until_alerts_resolve('a');
    assert!(!servers.path("a/data/.pintle-verification").exists());
}

#[test]
fn servers_verify_the_bucket_on_schedule_and_repair_their_files() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    let servers = Servers::new();
    let weed = Seaweed::new(&servers);
    weed.start();
    servers.init("abc", &format!("backup: {{verify-interval: 30s, {}}}", weed.setting()));
    servers.start("abc");
    servers.write("secret", &servers.at('a', "backup secret").ok());
    let verify = || servers.run(&format!("backup verify {} {} --secret-file secret", seaweed::URL, weed.flags()));
    for name in ['a', 'b', 'c'] {
        servers.until("each server verifies", || servers.read(&format!("{name}.log")).contains("verified the backups"));
    }

    servers.stop("c");
    let segment =
        weed.files().into_iter().find(|name| name.starts_with("changes/") && name.contains("-c_h")).expect("a segment");
    weed.damage(&segment);
    let damaged = verify();
    contains(&damaged.stdout, &format!("damaged: {segment}"));
    refused(damaged, 1, "can be restored, but files are damaged (1)");

    servers.start("c");
    servers.until("its server repairs it", || servers.read("c.log").contains("replaced a damaged backup file"));
    servers.until("the bucket is intact", || verify().code == 0);
}

#[test]
fn files_that_vanish_from_the_bucket_are_uploaded_again() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    let servers = Servers::new();
    let weed = Seaweed::new(&servers);
    weed.start();
    servers.init("a", &format!("backup: {{{}}}", weed.setting()));
    servers.start("a");
    servers.create('a', "kept");
    servers.until("changes are uploaded", || weed.files().iter().any(|name| name.starts_with("changes/")));
    servers.until("the bucket is verified", || servers.at('a', "backup verify").code == 0);

    let deleted = weed.files();
    for name in &deleted {
        weed.curl("-X DELETE", &format!("/prod/{name}")).ok();
    }
    servers.at('a', "backup save").ok();
    let verified = servers.at('a', "backup verify");
    contains(&format!("{}{}", verified.stdout, verified.stderr), "had vanished from");
    verified.ok();

    let present = weed.files();
    assert!(deleted.iter().all(|name| present.contains(name)), "{deleted:?} {present:?}");
}

#[test]
fn standalone_store_verifies_on_schedule_and_reports_it_as_metrics() {
    let servers = Servers::new();
    servers.write("secret", &servers.run("backup secret --new").ok());
    let urls: Vec<String> = free_ports(2).iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    let (client, peer) = (&urls[0], &urls[1]);
    let line = format!(
        "store serve --name=a --data-dir=a/data --listen-client-urls={client} --advertise-client-urls={client} \
         --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=a={peer} \
         --backup-secret-file=secret --backup-verify-interval=5s"
    );
    servers.spawn_with('a', &pintle(), &line);
    let metric = |name: &str| -> Option<f64> {
        let text = servers.shell(&format!("curl -fsS --noproxy '*' {client}/metrics")).stdout;
        text.lines().find_map(|line| line.strip_prefix(&format!("pintle_store_backup_{name} "))?.parse().ok())
    };

    servers.until("a write succeeds", || servers.run(&format!("store --endpoints {client} put key value")).code == 0);
    servers.until("it has verified", || metric("verified_timestamp_seconds") > Some(0.0));
    servers.until("the write is restored", || {
        servers.run("backup verify a/data/backups --secret-file secret").stdout.contains("as a test: 1 keys.")
    });
    servers.until("nothing fails", || metric("failing_jobs") == Some(0.0));

    servers.shell(&format!("truncate --size=-1 {}", last_file(&servers, "*.backup"))).ok();
    servers.until("the verification fails", || metric("failing_jobs") == Some(1.0));
    contains(&servers.read("a.log"), "backup verification failed");
}
