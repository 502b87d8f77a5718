//! Backups in a real S3 server, over TLS.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle, ran};

use crate::operations::clients::Clients;
use crate::operations::seaweed::{self, Seaweed};
use crate::operations::servers::{Servers, contains, refused};
use crate::operations::site::Site;

#[test]
fn a_bucket_and_the_secret_bring_a_lost_cluster_back() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let objects: usize = std::env::var("PINTLE_OBJECTS").map_or(500, |text| text.parse().expect("a number"));
    let site = Site::new("s3", "abc", false);
    let servers = &site.servers;
    let weed = Seaweed::new(servers);
    let s3 = weed.setting();
    servers.init(
        "abc",
        &format!("security: {{encryption-provider-config: HOME/encryption.yaml}}\nbackup: {{keep: 1, {s3}}}"),
    );
    servers.start("abc");
    servers.until("the status says that the bucket is away", || {
        servers.at('a', "status").stdout.contains("upload fails on a")
    });
    refused(servers.at('a', "backup save"), 1, "will retry the upload");
    weed.start();
    servers.until("the uploads have caught up", || servers.at('a', "status").code == 0);
    site.run_workload("abc");
    let (workload, operator) =
        (site.workload('a'), Clients::start(servers, &['a', 'b', 'c'].map(|it| servers.api(it)), false));

    // Random, so that the backup is large enough for a multipart upload.
    let large = "for i in $(seq 14); do printf '{\"apiVersion\":\"v1\",\"kind\":\"Secret\",\"metadata\":{\"name\":\"large-%s\"},\
        \"data\":{\"x\":\"%s\"}}\\n' $i $(head -c 700000 /dev/urandom | base64 -w0); done > large.json";
    servers.shell(large).ok();
    servers.kubectl('a', "create --validate=false -f large.json").ok();
    let account =
        |number| format!(r#"{{"apiVersion":"v1","kind":"ServiceAccount","metadata":{{"name":"object-{number}"}}}}"#);
    for batch in (0..objects).collect::<Vec<_>>().chunks(500) {
        servers.write("many.json", &batch.iter().map(account).collect::<String>());
        servers.kubectl('a', "create --validate=false -f many.json").ok();
    }
    let saved = servers.at('a', "backup save").ok();
    let listed = servers.at('a', "backup list").ok();
    assert!(
        listed.lines().any(|line| line.starts_with(saved.trim()) && line.ends_with("s3://backups/prod/")),
        "{listed}"
    );
    assert_eq!(listed.matches("-manual-").count(), 1, "the first one has expired in both places: {listed}");
    servers.write("secret", &servers.at('a', "backup secret").ok());
    let token = servers.kubectl('a', "create token object-1").ok();

    servers.create('a', "after-the-backup");
    let written = Instant::now();
    let revision: u64 = servers
        .kubectl('a', "get configmap after-the-backup -o jsonpath={..resourceVersion}")
        .ok()
        .parse()
        .expect("revision");
    let last_revision = |name: &String| name.strip_prefix("changes/")?.split('-').nth(2)?.parse::<u64>().ok();
    servers
        .until("the change is in the bucket", || weed.files().iter().filter_map(last_revision).max() >= Some(revision));
    println!("the change was in the bucket after {:?}", written.elapsed());
    servers.kill("abc");
    servers.shell("mv a/admin.kubeconfig old-admin; rm -r a b; mv c old; for f in encryption.yaml credentials; do mv $f old-$f; done").ok();

    let restore = |secret_key: &str| {
        let machine = format!("--name a --address {} --directory a --data-dir a/data", servers.address('a'));
        let bucket = format!("{} --s3-endpoint {} --s3-ca-file s3-ca.crt", seaweed::URL, weed.endpoint());
        let line = format!("restore {bucket} --secret-file secret {machine}");
        ran(servers
            .command(&pintle(), &line)
            .env("AWS_ACCESS_KEY_ID", "pintle")
            .env("AWS_SECRET_ACCESS_KEY", secret_key))
    };
    refused(restore("wrong"), 1, "SignatureDoesNotMatch");
    let began = Instant::now();
    restore("hunter2").ok();
    servers.start("a");
    servers.join('b', 'a');
    servers.join('c', 'a');
    println!("three servers with {objects} objects were back after {:?}", began.elapsed());
    assert!(objects < 10_000 || began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());

    assert_eq!(servers.config_maps('c'), "after-the-backup");
    assert_eq!(site.workload('b'), workload, "the container and its volume");
    servers.create('b', "after-the-restore");
    servers.until("the operator's watch has recovered", || operator.has_seen("after-the-restore"));
    assert_eq!(servers.kubectl_as("old-admin", "get serviceaccounts -o name").ok().lines().count(), objects + 1);
    assert_eq!(servers.kubectl('b', "get secrets -o name").ok().lines().count(), 14, "the encryption keys are back");
    let whoami = format!(
        "--server https://{} --certificate-authority a/pki/ca.crt --token {token} auth whoami",
        servers.api('c')
    );
    contains(&servers.kubectl_as("/dev/null", &whoami).ok(), "object-1");
    contains(&servers.at('c', "backup save").stderr, "s3://backups/prod/");
    assert!(!servers.shell("cat a.log b.log c.log").ok().contains("X-Amz"), "no signed URL is logged");

    servers.stop("c");
    servers.shell("rm -r c; mv old c; mv old-encryption.yaml encryption.yaml; mv old-credentials credentials").ok();
    servers.spawn('c');
    contains(&servers.exits('c'), "another history");
    assert_eq!(servers.config_maps('a'), "after-the-backup after-the-restore");
}

#[test]
fn uploads_survive_a_restart_of_the_bucket_and_follow_rotated_credentials() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    let servers = Servers::new();
    let weed = Seaweed::new(&servers);
    weed.start();
    servers.write("credentials", &seaweed::CREDENTIALS.replace("hunter2", "revoked"));
    servers.init("a", &format!("alerts: {{after: 1s}}\nbackup: {{{}}}", weed.setting()));
    servers.start("a");

    servers.until("the status names the file", || servers.at('a', "status").stdout.contains("no restart is needed"));
    servers.until("an alert fires", || servers.at('a', "alerts").stdout.contains("BackupFailing"));
    servers.write("credentials", seaweed::CREDENTIALS);
    let first = servers.at('a', "backup save").ok();
    weed.restart();
    let second = servers.at('a', "backup save").ok();
    servers.wait_until_alerts_resolve('a');

    let listed = servers.run(&format!("backup list {} {}", seaweed::URL, weed.flags())).ok();
    contains(&listed, first.trim());
    contains(&listed, second.trim());
    let log = servers.read("a.log");
    assert!(!log.contains("X-Amz") && !log.contains("hunter2"), "{log}");
}

#[test]
fn bucket_is_reached_through_https_proxy_and_its_certificate_is_checked() {
    if !Seaweed::is_installed() {
        return skip(seaweed::MISSING);
    }
    let servers = Servers::new();
    let weed = Seaweed::new(&servers);
    weed.start();
    servers.init("a", "");

    let proxy = start_proxy(weed.port());
    let flags = weed.flags().replace("127.0.0.1", seaweed::PROXIED_HOST);
    let list = |flags: &str, login: &str| {
        let mut command = servers.command(&pintle(), &format!("backup list {} {flags}", seaweed::URL));
        command.env("HTTPS_PROXY", format!("http://{login}@127.0.0.1:{proxy}"));
        ran(command.env_remove("NO_PROXY").env_remove("no_proxy"))
    };
    list(&flags, "me:right").ok();
    for (failed, wanted) in [
        (list(&flags, "me:wrong"), "the proxy refuses with HTTP 407"),
        (list(&flags.replace("s3-ca.crt", "a/pki/ca.crt"), "me:right"), "check the S3 CA file"),
    ] {
        assert!(failed.code != 0 && failed.stderr.contains(wanted) && !failed.stderr.contains("me:"), "{failed:?}");
    }
}

/// An HTTP proxy for the login `me:right`, whose tunnels all lead to `target` on loopback. Returns its port.
fn start_proxy(target: u16) -> u16 {
    let tunnel = move |mut client: TcpStream| -> io::Result<u64> {
        let mut reader = BufReader::new(client.try_clone()?);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        let request = format!("CONNECT {}:{target} ", seaweed::PROXIED_HOST);
        if !head.starts_with(&request) || !head.contains("Basic bWU6cmlnaHQ=") {
            return client.write_all(b"HTTP/1.1 407 Log in\r\n\r\n").map(|()| 0);
        }

        let mut server = TcpStream::connect(("127.0.0.1", target))?;
        let mut to_server = server.try_clone()?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        thread::spawn(move || io::copy(&mut reader, &mut to_server));
        io::copy(&mut server, &mut client)
    };

    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let port = listener.local_addr().expect("address").port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || tunnel(client));
        }
    });
    port
}

#[test]
fn export_outlasts_a_broken_connection_and_removes_its_files_when_stopped() {
    let servers = Servers::new();
    let bucket = TcpListener::bind("127.0.0.1:0").expect("bind");
    bucket.set_nonblocking(true).expect("nonblocking");
    servers.write("secret", &servers.run("backup secret --new").ok());
    servers.write("credentials", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n");

    let endpoint = format!("http://{}", bucket.local_addr().expect("address"));
    let flags = format!("--secret-file secret --s3-credentials-file credentials --s3-endpoint {endpoint}");
    servers.spawn_with('E', &pintle(), &format!("backup export s3://bucket/store out.db {flags}"));
    let mut connections = Vec::new();
    servers.until("the export connects", || bucket.accept().map(|connection| connections.push(connection)).is_ok());
    servers.shell("ls -d .pintle-export-*").ok();

    // A write to a TLS connection that the bucket has reset raises this signal.
    servers.shell(&format!("kill -PIPE {}", servers.pid('E'))).ok();
    servers.stop("E");
    servers.shell("ls -d .pintle-export-*").fails();
}
