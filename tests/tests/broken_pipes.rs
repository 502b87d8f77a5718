//! What commands do when their output, or a server's connection, closes.

use std::io::Write;
use std::net::{Ipv4Addr, Shutdown, TcpListener};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::Arc;

use nix::sys::signal::Signal;
use pintle_tests::{home, pintle, ran};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};
use serde_json::json;

/// Starts a server that closes each connection after the TLS handshake, and returns its URL.
fn start_closing_server() -> String {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let mut config = ServerConfig::builder_with_provider(Arc::new(pintle_wire::tls::crypto_provider()))
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into())
        .expect("a TLS configuration");
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let config = Arc::new(config);

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a listener");
    let url = format!("https://{}", listener.local_addr().expect("its address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut connection = ServerConnection::new(config.clone()).expect("a TLS connection");
            // The client may have given up. Otherwise its next writes fail with EPIPE, because a FIN precedes the reset.
            let _ = connection.complete_io(&mut stream);
            let _ = stream.shutdown(Shutdown::Write);
        }
    });
    url
}

#[test]
fn connection_that_a_server_closes_is_reported() {
    let home = home();
    let kubeconfig = home.path().join("kubeconfig");
    let content = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": start_closing_server(), "insecure-skip-tls-verify": true}}],
        "users": [{"name": "test", "user": {"token": "test"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    });
    std::fs::write(&kubeconfig, content.to_string()).expect("write a kubeconfig");

    // Whether the client reads or writes first is a race.
    for _ in 0..5 {
        let mut command = Command::new(pintle());
        command.env("PINTLE_HOME", home.path()).env("KUBECONFIG", &kubeconfig).args(["member", "list"]);
        let listed = ran(&mut command);
        assert!(listed.code == 5 && listed.stderr.contains("does not respond"), "{listed:?}");
    }
}

#[test]
fn closed_output_ends_a_command_silently() {
    for arguments in [&["version"][..], &["completion", "bash"], &["store", "serve", "--help"]] {
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        // Another test's child has a copy of the reader until its exec.
        while writer.write_all(b".").is_ok() {}

        let output = Command::new(pintle()).args(arguments).stdout(writer).output().expect("run pintle");
        assert_eq!(output.status.signal(), Some(Signal::SIGPIPE as i32), "{arguments:?}: {output:?}");
        assert!(output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
}
