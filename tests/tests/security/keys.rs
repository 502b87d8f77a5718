//! Encryption by default, dropped encryption keys, the rotation of the backup secret, and `pintle rotate all`.

use std::io::{ErrorKind, Read};

use base64::prelude::{BASE64_STANDARD, Engine};
use pintle_backup::archive;
use serde_json::{Value, json};

use crate::operations::backups::until_recorded_in;
use crate::operations::credentials::store;
use crate::operations::servers::{ENCRYPTION, Servers, contains, now, refused};

/// A directory that all servers share has the same files as a bucket. Nothing expires during a test.
const BUCKET: &str = "backup: {directory: HOME/bucket, keep: 100}";
/// `hunter2` in base64.
const PASSWORD: &str = "aHVudGVyMg==";

fn create_secret(servers: &Servers, at: char, name: &str) {
    servers
        .apply(at, &format!("{{apiVersion: v1, kind: Secret, metadata: {{name: {name}}}, data: {{key: {PASSWORD}}}}}"));
}

#[track_caller]
fn assert_readable(servers: &Servers, at: char, name: &str) {
    assert_eq!(servers.kubectl(at, &format!("get secret {name} -o jsonpath={{.data.key}}")).ok(), PASSWORD);
}

fn in_store(servers: &Servers, line: &str) -> pintle_tests::Ran {
    store(servers, 'a', "a/admin.kubeconfig", line)
}

fn stored(servers: &Servers, name: &str) -> String {
    in_store(servers, &format!("get /registry/secrets/default/{name}")).ok()
}

fn encryption_keys(servers: &Servers, name: char) -> Vec<Value> {
    let keyring: Value = serde_json::from_str(&servers.read(&format!("{name}/pki/keyring.json"))).expect("JSON");
    keyring["encryption"]["keys"].as_array().expect("keys").clone()
}

/// Saves the current backup secret as `file`, and returns its ID.
fn save_secret(servers: &Servers, file: &str) -> String {
    servers.write(file, &servers.at('a', "backup secret").ok());
    servers.shell(&format!("sha256sum {file}")).ok()[..8].to_owned()
}

fn restore_on_new_machine(servers: &Servers, arguments: &str) -> pintle_tests::Ran {
    servers.shell("rm -rf a").ok();
    servers.run(&format!(
        "restore {arguments} --name a --address {} --directory a --data-dir a/data",
        servers.address('a')
    ))
}

/// The contents of all files in the bucket that the secret in `secret_file` opens.
fn readable_with(servers: &Servers, secret_file: &str) -> String {
    let secret = servers.read(secret_file).parse().expect("a secret");
    let mut all = Vec::new();
    for path in servers.shell("find bucket -type f ! -name '*.partial'").ok().lines() {
        let file = std::fs::read(servers.path(path)).expect("read");
        match archive::Reader::new(&file[..], &secret) {
            Ok((manifest, mut payload)) => {
                all.extend(manifest);
                payload.read_to_end(&mut all).expect("an intact file");
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{path}"),
        }
    }
    String::from_utf8_lossy(&all).into_owned()
}

/// A distinctive part of each of the four keys in use, as backups would contain it.
fn current_keys(servers: &Servers) -> [String; 4] {
    let private_part = |file| servers.read(file).lines().nth(2).expect("a PEM key").to_owned();
    let encryption = encryption_keys(servers, 'a').pop().expect("a key")["secret"].as_str().expect("text").to_owned();
    let backup = servers.at('a', "backup secret").ok().trim().to_owned();
    [private_part("a/pki/ca.key"), private_part("a/pki/sa.key"), encryption, backup]
}

#[test]
fn new_cluster_encrypts_secrets_also_on_a_founder_without_the_keyring() {
    let servers = Servers::new();
    servers.init("ab", "");
    servers.shell("rm b/pki/keyring.json").ok();
    servers.start("ab");
    for (writer, reader) in [('a', 'b'), ('b', 'a')] {
        let name = format!("from-{writer}");
        create_secret(&servers, writer, &name);
        assert_readable(&servers, reader, &name);
        contains(&stored(&servers, &name), "k8s:enc:secretbox:");
    }
    assert_eq!(servers.shell(&format!("grep -rlF {PASSWORD} a/data b/data")).stdout, "");

    servers.at('a', "rotate encryption-key").ok();
    servers.kill("b");
    servers.shell("rm b/pki/keyring.json").ok();
    servers.spawn('b');
    contains(&servers.exits('b'), "copy keyring.json");
}

#[test]
fn encryption_configuration_takes_precedence_over_the_default_key() {
    let servers = Servers::found("a", "");
    create_secret(&servers, 'a', "early");
    servers.append('a', "security: {encryption-provider-config: HOME/encryption.yaml}");

    let identity_first =
        ENCRYPTION.replace(", {identity: {}}", "").replace("providers: [", "providers: [{identity: {}}, ");
    for (name, file, wanted) in [("own", ENCRYPTION, "k8s:enc:aesgcm:v1:one:"), ("plain", &identity_first, PASSWORD)] {
        servers.stop("a");
        servers.write("encryption.yaml", file);
        servers.start("a");
        create_secret(&servers, 'a', name);
        contains(&stored(&servers, name), wanted);
        assert_readable(&servers, 'a', "early");
    }

    let rotated = servers.at('a', "rotate all --grace 0");
    contains(&rotated.stderr, "the encryption key is not rotated");
    rotated.ok();
}

#[test]
fn old_encryption_keys_are_dropped_only_when_unused_and_backups_still_restore() {
    let servers = Servers::found("a", BUCKET);
    save_secret(&servers, "secret");
    create_secret(&servers, 'a', "db");
    let revision = servers.kubectl('a', "get secret db -o jsonpath={.metadata.resourceVersion}").ok();
    until_recorded_in(&servers, 'a', "bucket");
    let moment = now();

    let old = encryption_keys(&servers, 'a')[0]["name"].as_str().expect("a name").to_owned();
    in_store(&servers, &format!("put /registry/secrets/default/torn k8s:enc:secretbox:v1:{old}:x")).ok();
    refused(servers.at('a', "rotate encryption-key --drop-old --grace 0"), 4, "default/torn still needs the old key");

    // A cursor beyond all objects skips the coordinator's check, but not that of each server.
    let id = &encryption_keys(&servers, 'a')[1]["name"];
    let cursor: String = "/registry/zz".bytes().map(|byte| format!("{byte:02x}")).collect();
    let request = json!({"kind": "encryption-key", "id": id, "cursor": cursor, "dropOld": true, "mayRetire": true});
    servers.write("request", &request.to_string());
    let advance = || servers.kubectl('a', "create -f request --raw /pintle/v1/cluster/rotations").ok();
    servers.until("the server refuses", || advance().contains("still needs the old key"));
    assert_eq!(encryption_keys(&servers, 'a').len(), 2);

    in_store(&servers, "del /registry/secrets/default/torn").ok();
    servers.at('a', "rotate encryption-key").ok();
    contains(&servers.at('a', "rotate encryption-key --drop-old --grace 0").ok(), "old keys are dropped");
    let kept = encryption_keys(&servers, 'a');
    assert_eq!(kept.len(), 1);
    contains(&in_store(&servers, &format!("get /registry/secrets/default/db --rev {revision}")).fails(), "compacted");

    servers.kubectl('a', "delete secret db").ok();
    servers.at('a', &format!("restore --namespace default --to {moment}")).ok();
    assert_readable(&servers, 'a', "db");

    servers.stop("a");
    restore_on_new_machine(&servers, &format!("bucket --to {moment} --secret-file secret")).ok();
    servers.start("a");
    assert_readable(&servers, 'a', "db");
    assert_eq!(encryption_keys(&servers, 'a'), kept);
}

#[test]
fn new_backup_secret_restores_every_moment_and_the_old_one_only_old_files() {
    let servers = Servers::found("a", BUCKET);
    let old_id = save_secret(&servers, "old");
    servers.create('a', "before");
    servers.at('a', "backup save early.backup").ok();
    until_recorded_in(&servers, 'a', "bucket");
    let moment = now();

    refused(servers.at('a', "rotate backup-secret --keep-old"), 2, "do not apply");
    servers.at('a', "rotate backup-secret").ok();
    let output = servers.at('a', "rotate backup-secret").ok();
    let new_id = save_secret(&servers, "new");
    contains(&output, &new_id);
    contains(&output, "pintle backup secret > FILE");

    let backup = output.split_whitespace().find(|word| word.ends_with(".backup")).expect("a backup");
    servers.run(&format!("backup verify bucket/{backup} --secret-file new")).ok();
    refused(servers.run(&format!("backup verify bucket/{backup} --secret-file old")), 1, &format!("ID {new_id}"));
    servers.run("backup verify early.backup --secret-file old").ok();
    refused(servers.run("backup verify early.backup --secret-file new"), 1, &format!("ID {old_id}"));

    servers.kubectl('a', "delete configmap before").ok();
    servers.at('a', &format!("restore --namespace default --to {moment}")).ok();
    servers.create('a', "after");
    until_recorded_in(&servers, 'a', "bucket");
    servers.at('a', "backup verify").ok();
    servers.run("backup verify bucket --secret-file new").ok();

    servers.stop("a");
    refused(restore_on_new_machine(&servers, "bucket --secret-file old"), 1, &format!("ID {new_id}"));
    for (to, wanted) in [("latest", "after before"), (&moment, "before")] {
        restore_on_new_machine(&servers, &format!("bucket --to {to} --secret-file new")).ok();
        servers.start("a");
        assert_eq!(servers.config_maps('a'), wanted);
        assert_eq!(save_secret(&servers, "restored"), new_id);
        servers.stop("a");
    }

    servers.run("restore early.backup --secret-file old --directory a").ok();
    servers.start("a");
    assert_eq!(save_secret(&servers, "restored"), new_id);
}

#[test]
fn backup_secret_rotation_survives_a_restart_a_join_and_a_restore() {
    let servers = Servers::found("a", BUCKET);
    servers.run(&(servers.join_line('b', 'a') + " --witness")).ok();
    servers.spawn('b');
    servers.until("the witness votes", || servers.voters('a') == "ab");
    let interrupt = || {
        servers.shell("mkdir -p b/pki/keyring.json.new/obstacle").ok();
        servers.until("only the witness lacks the secret", || {
            servers.at('a', "rotate backup-secret --timeout 2s").stderr.contains("still waiting for server b (write")
        });
        contains(&servers.at('a', "status").stdout, "Finish it: pintle rotate backup-secret");
        servers.kill("b");
        servers.shell("rm -r b/pki/keyring.json.new").ok();
    };

    let first = save_secret(&servers, "first");
    interrupt();
    servers.spawn('b');
    servers.create('a', "quorum");
    servers.join('c', 'a');
    servers.at('c', "rotate backup-secret").ok();
    let second = save_secret(&servers, "second");
    assert_ne!(second, first);
    for name in "bc".chars() {
        assert!(servers.read(&format!("{name}/pki/keyring.json")) == servers.read("a/pki/keyring.json"), "{name}");
    }

    // No backup has the secret that was on its way.
    interrupt();
    servers.kill("ac");
    restore_on_new_machine(&servers, "bucket --secret-file second").ok();
    servers.start("a");
    servers.at('a', "rotate backup-secret").ok();
    assert_ne!(save_secret(&servers, "third"), second);
}

#[test]
fn old_keys_and_the_whole_bucket_reveal_no_key_after_rotate_all() {
    let servers = Servers::found("ab", BUCKET);
    create_secret(&servers, 'a', "db");
    save_secret(&servers, "leaked");
    // The former administrator has left a rotation behind, and knows its key.
    servers.at('a', "rotate ca --keep-old").ok();
    let old_keys = current_keys(&servers);

    servers.at('a', "rotate all --grace 0").ok();
    servers.create('b', "written-afterwards");
    servers.at('b', "backup save").ok();
    assert_readable(&servers, 'b', "db");
    save_secret(&servers, "current");
    let new_keys = current_keys(&servers);
    servers.stop("ab");

    let leaked = readable_with(&servers, "leaked");
    let protected = readable_with(&servers, "current");
    assert!(old_keys.iter().all(|key| leaked.contains(key)), "the search does not find keys");
    for (position, text) in new_keys.iter().map(String::as_str).chain(["written-afterwards"]).enumerate() {
        assert!(protected.contains(text) && !leaked.contains(text), "item {position}");
    }

    // The old CA key may open what a rotation carries, so only that earlier one and the envelopes may be visible.
    let mut carried = std::collections::BTreeSet::new();
    for (start, _) in leaked.match_indices(r#"{"kind":""#) {
        let record = serde_json::Deserializer::from_str(&leaked[start..]).into_iter::<Value>().next();
        if let Some(Ok(record)) = record
            && record["phase"] == "add"
        {
            carried.insert((record["serial"].as_u64(), record["kind"].as_str().expect("a kind").to_owned()));
        }
    }
    let kinds: Vec<String> = carried.into_iter().map(|(_, kind)| kind).collect();
    assert_eq!(kinds, ["ca", "backup-secret"]);
}

#[test]
fn leftover_csr_and_join_token_get_no_certificate_from_the_new_ca() {
    let servers = Servers::found("a", "");
    servers.add_node('w', 'a');
    let subject = "-subj /O=system:nodes/CN=system:node:w";
    let pem = servers
        .shell(&format!("openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key {subject}"));
    let request = BASE64_STANDARD.encode(pem.ok());
    for (name, signer) in [("leftover", "kubernetes.io/kube-apiserver-client-kubelet"), ("foreign", "example.com/own")]
    {
        let csr = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
            "metadata": {"name": name, "finalizers": ["example.com/keep"]},
            "spec": {"request": request, "signerName": signer, "usages": ["digital signature", "client auth"]},
        });
        servers.apply('a', &csr.to_string());
    }
    let tokens = || servers.kubectl('a', "-n kube-system get secrets -o name").ok().matches("bootstrap-token").count();
    assert!(tokens() > 0);

    let rotated = servers.at('a', "rotate all --grace 0");
    contains(&rotated.stderr, "CertificateSigningRequest leftover is deleted");
    rotated.ok();
    contains(&servers.kubectl('a', "get csr leftover").fails(), "NotFound");
    servers.kubectl('a', "get csr foreign").ok();
    assert_eq!(tokens(), 0);
    assert_eq!(servers.read("w/pki/ca.crt"), servers.read("a/pki/ca.crt"));
}

#[test]
fn server_with_a_retired_backup_secret_refuses_to_start() {
    let servers = Servers::found("abc", "");
    servers.shell("cp -a c/pki earlier").ok();
    servers.at('a', "rotate backup-secret").ok();
    // The store then no longer has the record of the first rotation.
    servers.at('a', "rotate service-account-key --grace 0s").ok();

    servers.stop("c");
    servers.shell("rm -r c/pki; mv earlier c/pki").ok();
    servers.spawn('c');
    contains(&servers.exits('c'), "server c lacks the backup secret");

    servers.shell("cp -a a/pki c/").ok();
    servers.start("c");
    servers.at('c', "rotate encryption-key").ok();
}
