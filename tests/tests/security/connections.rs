//! Plain TLS connections to a server's ports, which unlike those of real clients are never reopened.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pintle_base::assert_speed;
use pintle_client::remote::tls;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::operations::servers::Servers;

const DEADLINE: Duration = Duration::from_secs(60);
/// What the manual promises.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

pub enum Credential {
    None,
    /// A certificate and its key, in one PEM text.
    Certificate(String),
    Token(String),
}

impl Credential {
    /// A certificate as anybody with the CA key of server `a` can issue it.
    pub fn issue(servers: &Servers, user: &str, group: &str) -> Self {
        let ca_key = KeyPair::from_pem(&servers.read("a/pki/ca.key")).expect("ca.key");
        let issuer = Issuer::from_ca_cert_pem(&servers.read("a/pki/ca.crt"), ca_key).expect("ca.crt");

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.distinguished_name.push(DnType::CommonName, user);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Self::Certificate(params.signed_by(&key, &issuer).expect("signed").pem() + &key.serialize_pem())
    }

    pub fn of_node(servers: &Servers, node: char) -> Self {
        Self::Certificate(servers.read(&format!("{node}/pki/client.pem")))
    }

    /// The bootstrap token within a join token.
    pub fn of_join_token(token: &str) -> Self {
        Self::Token(token.trim().split('.').collect::<Vec<_>>()[2..4].join("."))
    }

    /// The result of `kubectl create token ARGUMENTS`.
    pub fn of_account(servers: &Servers, arguments: &str) -> Self {
        Self::Token(servers.kubectl('a', &format!("create token {arguments}")).ok().trim().to_owned())
    }

    /// Sends `METHOD PATH` to the API of server `a`, and returns the status code.
    pub fn status(&self, servers: &Servers, request: &str) -> u16 {
        self.status_with(servers, request, "")
    }

    pub fn status_with(&self, servers: &Servers, request: &str, body: &str) -> u16 {
        Connection::open(servers, &servers.api('a'), self).send(self, request, "", body).expect("a response")
    }

    /// Whether the store's port of server `a` serves a read.
    pub fn reads_store(&self, servers: &Servers) -> bool {
        let mut connection = Connection::open(servers, &store_address(servers, 'a'), self);
        connection.send(self, "POST /v3/kv/range", "", r#"{"key": "eA=="}"#) == Some(200)
    }
}

pub struct Connection {
    stream: StreamOwned<ClientConnection, TcpStream>,
    received: Vec<u8>,
}

impl Connection {
    fn open(servers: &Servers, address: &str, credential: &Credential) -> Self {
        let identity = match credential {
            Credential::Certificate(pem) => Some((pem.as_bytes(), pem.as_bytes())),
            Credential::None | Credential::Token(_) => None,
        };
        let mut config = tls::client_config(servers.read("a/pki/ca.crt").as_bytes(), identity).expect("TLS settings");
        Arc::make_mut(&mut config).alpn_protocols.clear();

        let socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(DEADLINE)).expect("set the timeout");
        let client = ClientConnection::new(config, ServerName::try_from("localhost").expect("name")).expect("client");
        Self { stream: StreamOwned::new(client, socket), received: Vec::new() }
    }

    /// Returns the status code, or `None` if the connection ends first.
    fn send(&mut self, credential: &Credential, request: &str, headers: &str, body: &str) -> Option<u16> {
        let mut head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n{headers}");
        if let Credential::Token(token) = credential {
            head.push_str(&format!("Authorization: Bearer {token}\r\n"));
        }
        self.stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).ok()?;

        let mut status_line = [0; "HTTP/1.1 200".len()];
        self.stream.read_exact(&mut status_line).ok()?;
        std::str::from_utf8(&status_line).ok()?.split_once(' ')?.1.parse().ok()
    }

    /// Waits until the watch is permitted, because a new binding takes a moment to reach each server.
    #[track_caller]
    pub fn api_watch(servers: &Servers, at: char, credential: &Credential, collection: &str) -> Self {
        let mut opened = None;
        servers.until("the watch opens", || {
            let connection = opened.insert(Self::open(servers, &servers.api(at), credential));
            connection.send(credential, &format!("GET {collection}?watch=1"), "", "") == Some(200)
        });
        opened.expect("opened")
    }

    /// A watch of all objects in the store.
    #[track_caller]
    pub fn store_watch(servers: &Servers, at: char, credential: &Credential) -> Self {
        let mut connection = Self::open(servers, &store_address(servers, at), credential);
        let body = r#"{"create_request": {"key": "L3I=", "range_end": "L3M="}}"#;
        assert_eq!(connection.send(credential, "POST /v3/watch", "", body), Some(200));
        connection
    }

    /// An upgraded connection, which the HTTP server no longer owns.
    #[track_caller]
    pub fn store_websocket(servers: &Servers, at: char, credential: &Credential) -> Self {
        let mut connection = Self::open(servers, &store_address(servers, at), credential);
        let headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: c2l4dGVlbiBieXRlIGtleQ==\r\n";
        assert_eq!(connection.send(credential, "GET /v3/watch", headers, ""), Some(101));
        connection
    }

    /// A connection to the peer port, or `None` if that refuses the credential.
    pub fn peer(servers: &Servers, at: char, credential: &Credential) -> Option<Self> {
        let config = servers.read(&format!("{at}/server.yaml"));
        let address = config.lines().find_map(|line| line.strip_prefix("listen-peer: ")).expect("listen-peer");
        let mut connection = Self::open(servers, address.trim_matches(['"', '\'']), credential);
        // An HTTP/2 server sends its settings first.
        connection.read_more().then_some(connection)
    }

    /// Returns false at the end of the connection.
    #[track_caller]
    fn read_more(&mut self) -> bool {
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer) {
            Ok(count) => {
                self.received.extend(&buffer[..count]);
                count > 0
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("the connection is open, and silent"),
            Err(_) => false,
        }
    }

    #[track_caller]
    pub fn assert_receives(&mut self, text: &str) {
        while !String::from_utf8_lossy(&self.received).contains(text) {
            assert!(self.read_more(), "closed before {text:?}");
        }
    }

    #[track_caller]
    pub fn assert_open(&mut self) {
        self.stream.sock.set_nonblocking(true).expect("set the mode");
        let read = self.stream.read_to_end(&mut self.received);
        assert_eq!(read.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
        self.stream.sock.set_nonblocking(false).expect("set the mode");
    }

    /// Returns all that the server has sent.
    #[track_caller]
    pub fn assert_closed(mut self, revoked: Instant) -> String {
        while self.read_more() {
            assert!(revoked.elapsed() < DEADLINE, "the connection is still open");
        }
        println!("closed within {:?}", revoked.elapsed());
        assert_speed!(revoked.elapsed() < CLOSED_WITHIN, "closed after {:?}", revoked.elapsed());
        String::from_utf8_lossy(&self.received).into_owned()
    }
}

fn store_address(servers: &Servers, at: char) -> String {
    servers.store_at(&servers.address(at))
}
