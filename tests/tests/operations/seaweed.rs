//! SeaweedFS as a real S3 server: on loopback, over TLS with a CA of its own, as the process `s` of [`Servers`].

use std::path::PathBuf;

use pintle_tests::{Ran, free_ports, tools};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::operations::servers::Servers;

/// Where [`Seaweed::setting`] puts backups.
pub const URL: &str = "s3://backups/prod";
/// The reason to skip a test unless [`Seaweed::is_installed`].
pub const MISSING: &str = "SeaweedFS is missing; `make setup` installs it with micromamba or conda";
/// A name in the certificate that only a test's proxy knows.
pub const PROXIED_HOST: &str = "s3.test";
/// The content of the file `credentials`.
pub const CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=pintle\nAWS_SECRET_ACCESS_KEY=hunter2\n";

const PROCESS: char = 's';
const IDENTITIES: &str = r#"{"identities": [{"name": "pintle", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "pintle", "secretKey": "hunter2"}]}]}"#;

pub struct Seaweed<'a> {
    servers: &'a Servers,
    /// The S3 port comes first.
    ports: Vec<u16>,
}

impl<'a> Seaweed<'a> {
    pub fn is_installed() -> bool {
        program().exists()
    }

    /// Writes the files `credentials` and `s3-ca.crt` to the home directory. Starts nothing.
    pub fn new(servers: &'a Servers) -> Self {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "S3 test CA");
        let authority = CertifiedIssuer::self_signed(
            authority,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        )
        .expect("a CA");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let names = CertificateParams::new(["127.0.0.1".to_owned(), PROXIED_HOST.to_owned()]).expect("names");
        let certificate = names.signed_by(&key, &authority).expect("a certificate");

        servers.write("s3-ca.crt", &authority.pem());
        servers.write("s3.crt", &certificate.pem());
        servers.write("s3.key", &key.serialize_pem());
        servers.write("identities.json", IDENTITIES);
        servers.write("credentials", CREDENTIALS);
        Self { servers, ports: free_ports(8) }
    }

    /// Starts the server on the data that it had, and waits until the bucket can be read and written.
    #[track_caller]
    pub fn start(&self) {
        let parts = ["s3", "master", "volume", "filer"];
        let flags = parts.into_iter().flat_map(|part| [format!("{part}.port"), format!("{part}.port.grpc")]);
        let ports: Vec<String> = flags.zip(&self.ports).map(|(flag, port)| format!("-{flag}={port}")).collect();
        let line = format!(
            "server -s3 -ip=127.0.0.1 -dir=weed -s3.config=identities.json -s3.cert.file=s3.crt -s3.key.file=s3.key \
             -master.telemetry=false -s3.port.iceberg=0 -master.volumeSizeLimitMB=100 -volume.max=20 \
             -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3.localSocket=s3.sock {}",
            ports.join(" ")
        );
        self.servers.shell("mkdir -p weed; rm -f filer.sock s3.sock").ok();
        self.servers.spawn_with(PROCESS, &program(), &line);

        self.servers.until("the bucket exists", || self.curl("-I", "").code == 0 || self.curl("-X PUT", "").code == 0);
        self.servers.until("the bucket works", || {
            self.curl("-T identities.json", "/probe").code == 0 && self.curl("", "/probe").stdout == IDENTITIES
        });
    }

    /// Kills the server. It keeps its data.
    pub fn stop(&self) {
        self.servers.kill(&PROCESS.to_string());
    }

    #[track_caller]
    pub fn restart(&self) {
        self.stop();
        self.start();
    }

    pub fn port(&self) -> u16 {
        self.ports[0]
    }

    pub fn endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.port())
    }

    /// The key `s3` of a server's `backup` section, for [`Servers::init`].
    pub fn setting(&self) -> String {
        let files = "credentials-file: HOME/credentials, ca-file: HOME/s3-ca.crt";
        format!("s3: {{url: '{URL}', endpoint: '{}', {files}}}", self.endpoint())
    }

    /// The flags with which a command reads the bucket.
    pub fn flags(&self) -> String {
        format!("--s3-endpoint {} --s3-credentials-file credentials --s3-ca-file s3-ca.crt", self.endpoint())
    }

    /// The names of the first 1,000 files below [`URL`]; empty if the server is down.
    pub fn files(&self) -> Vec<String> {
        let listing = self.curl("", "").stdout;
        let keys = listing.split("<Key>prod/").skip(1).filter_map(|rest| rest.split_once('<'));
        keys.map(|(name, _)| name.to_owned()).collect()
    }

    /// Cuts the last byte from a file below [`URL`].
    #[track_caller]
    pub fn damage(&self, name: &str) {
        self.curl("-o damaged", &format!("/prod/{name}")).ok();
        self.servers.shell("truncate --size=-1 damaged").ok();
        self.curl("-T damaged", &format!("/prod/{name}")).ok();
    }

    /// A signed request for `path` in the bucket.
    pub fn curl(&self, options: &str, path: &str) -> Ran {
        self.servers.shell(&format!(
            "curl -fsS --max-time 60 --noproxy '*' --cacert s3-ca.crt --aws-sigv4 aws:amz:us-east-1:s3 \
             --user pintle:hunter2 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' {options} '{}/backups{path}'",
            self.endpoint()
        ))
    }
}

fn program() -> PathBuf {
    tools().join("seaweedfs/bin/weed")
}
