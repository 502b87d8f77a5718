//! One store, a server that encrypts, and one that lacks the key.

use std::sync::OnceLock;

use serde_json::json;

use super::{Answer, admin, check, config, eventually, free_address, harness, request, send_to};
use crate::storage::encryption::tests::{cipher, encryption};
use crate::{ApiServer, hooks};

/// A server that encrypts pod templates, which no other test looks at.
fn encrypting() -> &'static ApiServer {
    static SERVER: OnceLock<ApiServer> = OnceLock::new();
    SERVER.get_or_init(|| server(&[cipher("aescbc", &["one"]), "identity: {}".into()]))
}

fn server(providers: &[String]) -> ApiServer {
    let harness = harness();
    harness.runtime.block_on(async {
        let config = crate::Config { encryption: encryption("[podtemplates]", providers), ..config(free_address()) };
        let server = ApiServer::with_hooks(config, harness.store.clone(), hooks::closed());
        server.start_cache(&harness.group);
        server.ctx().cache.wait(1, super::DEADLINE).await.expect("cache fills");
        server
    })
}

fn ask(server: &ApiServer, line: &str, body: &str) -> Answer {
    harness().runtime.block_on(send_to(server, admin(), request(line, body.to_owned())))
}

fn stored(name: &str) -> Vec<u8> {
    let key = format!("/registry/podtemplates/sealed/{name}").into();
    let request = pintle_proto::etcdserverpb::RangeRequest { key, ..Default::default() };
    let found = harness().runtime.block_on(harness().store.range(request)).expect("range");
    found.kvs.first().map(|kv| kv.value.to_vec()).unwrap_or_default()
}

const AT: &str = "/api/v1/namespaces/sealed/podtemplates";

fn template(name: &str) -> String {
    let containers = json!([{"name": "c", "image": "hush"}]);
    json!({"metadata": {"name": name}, "template": {"spec": {"containers": containers}}}).to_string()
}

#[test]
fn server_without_key_reports_error_and_does_not_overwrite() {
    assert_eq!(ask(encrypting(), &format!("POST {AT}"), &template("a")).code, 201);
    let before = stored("a");
    assert!(before.starts_with(b"k8s:enc:aescbc:v1:one:") && !before.windows(4).any(|part| part == b"hush"));
    assert_eq!(ask(encrypting(), &format!("GET {AT}/a"), "").at("/metadata/name"), "a");
    let want = r#"500 Internal error occurred: unable to transform key "/registry/podtemplates/sealed/a": identity transformer tried to read encrypted data"#;
    for line in [
        format!("GET {AT}/a"),
        format!("GET {AT}"),
        "GET /api/v1/podtemplates".to_owned(),
        format!("GET {AT}?watch=1&resourceVersion=0"),
        format!("DELETE {AT}/a"),
    ] {
        check(&line, "", &["/message"], want);
    }
    check(&format!("PUT {AT}/a"), &template("a"), &["/message"], want);
    check(&format!("POST {AT}"), &template("a"), &["/reason"], "409 AlreadyExists");
    check("GET /api/v1/namespaces/elsewhere/podtemplates", "", &["/kind"], "200 PodTemplateList");
    assert_eq!(stored("a"), before);
}

#[test]
fn no_op_update_reencrypts_with_new_key() {
    assert_eq!(ask(encrypting(), &format!("POST {AT}"), &template("b")).code, 201);
    let next = server(&[cipher("aescbc", &["two", "one"])]);
    let object = ask(&next, &format!("GET {AT}/b"), "");
    let body = String::from_utf8(object.body.to_vec()).expect("text");
    assert_eq!(ask(&next, &format!("PUT {AT}/b"), &body).code, 200);
    let renewed = stored("b");
    assert!(renewed.starts_with(b"k8s:enc:aescbc:v1:two:"));
    let now = ask(&next, &format!("GET {AT}/b"), "");
    assert_eq!(ask(&next, &format!("PUT {AT}/b"), std::str::from_utf8(&now.body).expect("text")).code, 200);
    assert_eq!(stored("b"), renewed, "once");
    // The first server cannot decrypt the object until it is rewritten with a key that it knows.
    eventually("sealed", || ask(encrypting(), &format!("GET {AT}/b"), "").code == 500);
    let back = server(&[cipher("aescbc", &["one", "two"])]);
    assert_eq!(ask(&back, &format!("PUT {AT}/b"), std::str::from_utf8(&now.body).expect("text")).code, 200);
    eventually("opened", || ask(encrypting(), &format!("GET {AT}/b"), "").code == 200);
}
