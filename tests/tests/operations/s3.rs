//! All servers and their disks are lost; a real S3 server and the secret bring the cluster back.

use std::time::{Duration, Instant};

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, free_ports, pintle, ran, tools};

use crate::operations::clients::Clients;
use crate::operations::servers::{Servers, contains, refused};
use crate::operations::site::Site;

const CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=pintle\nAWS_SECRET_ACCESS_KEY=hunter2\n";
const IDENTITIES: &str = r#"{"identities": [{"name": "pintle", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "pintle", "secretKey": "hunter2"}]}]}"#;

/// SeaweedFS on loopback, as the process `s`.
struct Weed {
    line: String,
    endpoint: String,
}

impl Weed {
    fn new(servers: &Servers) -> Self {
        servers.write("identities.json", IDENTITIES);
        servers.write("credentials", CREDENTIALS);
        let ports = free_ports(8);
        let flags = ["s3", "master", "volume", "filer"]
            .into_iter()
            .flat_map(|part| [format!("{part}.port"), format!("{part}.port.grpc")]);
        let flags: String = flags.zip(&ports).map(|(flag, port)| format!(" -{flag}={port}")).collect();
        let line = format!(
            "server -s3 -ip=127.0.0.1 -dir=weed -s3.config=identities.json -master.telemetry=false -s3.port.iceberg=0 \
             -master.volumeSizeLimitMB=100 -volume.max=20 -filer.localSocket=filer.sock -s3.localSocket=s3.sock{flags}"
        );
        Self { line, endpoint: format!("http://127.0.0.1:{}", ports[0]) }
    }

    fn start(&self, servers: &Servers) {
        servers.shell("mkdir -p weed").ok();
        servers.spawn_with('s', &tools().join("seaweedfs/bin/weed"), &self.line);
        let put = format!(
            "curl -fsS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user pintle:hunter2 -X PUT {}/backups",
            self.endpoint
        );
        servers.until("the bucket exists", || servers.shell(&put).code == 0);
    }
}

#[test]
fn a_bucket_and_the_secret_bring_a_lost_cluster_back() {
    if !tools().join("seaweedfs/bin/weed").exists() {
        return skip("SeaweedFS is missing; `make setup` installs it with micromamba or conda");
    }
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let objects: usize = std::env::var("PINTLE_OBJECTS").map_or(500, |text| text.parse().expect("a number"));
    let site = Site::new("s3", "abc", false);
    let servers = &site.servers;
    let weed = Weed::new(servers);
    let s3 = format!("{{url: 's3://backups/prod', endpoint: '{}', credentials-file: HOME/credentials}}", weed.endpoint);
    servers.init(
        "abc",
        &format!("security: {{encryption-provider-config: HOME/encryption.yaml}}\nbackup: {{keep: 1, s3: {s3}}}"),
    );
    servers.start("abc");
    servers.until("the status says that the bucket is away", || {
        servers.at('a', "status").stdout.contains("upload fails on a")
    });
    refused(servers.at('a', "backup save"), 1, "will retry the upload");
    weed.start(servers);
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
    let list = format!(
        "curl -fsS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user pintle:hunter2 {}/backups",
        weed.endpoint
    );
    servers.until("the change is in the bucket", || {
        let keys = servers.shell(&list).stdout;
        keys.split("/changes/").skip(1).filter_map(|name| name.split('-').nth(2)?.parse().ok()).max() >= Some(revision)
    });
    println!("the change was in the bucket after {:?}", written.elapsed());
    servers.kill("abc");
    servers.shell("mv a/admin.kubeconfig old-admin; rm -r a b; mv c old; for f in encryption.yaml credentials; do mv $f old-$f; done").ok();

    let restore = |secret_key: &str| {
        let machine = format!("--name a --address {} --directory a --data-dir a/data", servers.address('a'));
        let line = format!("restore s3://backups/prod --s3-endpoint {} --secret-file secret {machine}", weed.endpoint);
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
