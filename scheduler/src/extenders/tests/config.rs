//! Tests of configuration validation. They need no runtime and open no connection.

use super::*;

fn read(list: &Value) -> Result<Option<Arc<Extenders>>, String> {
    Extenders::read(list, &Sources::default())
}

#[track_caller]
fn check(more: Value, want: &str) {
    let mut entry = json!({"urlPrefix": "https://user:secret@extender.example", "bindVerb": "b", "enableHTTPS": true});
    entry.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let error = read(&json!([entry, entry])).err().unwrap();
    assert!(error.starts_with(want) && !error.contains("secret"), "{error}");
}

#[test]
fn an_empty_list_makes_no_extenders() {
    assert!(read(&Value::Null).unwrap().is_none() && read(&json!([])).unwrap().is_none());
    assert!(read(&json!({})).is_err() && read(&json!(vec![json!({}); 17])).is_err());
}

#[test]
fn an_entry_without_a_verb_only_names_resources() {
    let resources = json!([{"name": GPU, "ignoredByScheduler": true}, {"name": "example.com/counted"}]);
    let extenders = extenders(json!([{"managedResources": resources, "tlsConfig": null}]));
    assert!(extenders.hooks.is_empty());
}

#[test]
fn a_name_is_the_url_without_credentials() {
    for (url, name, host) in [
        ("http://u:secret@extender.example/x//", "http://extender.example/x", "extender.example"),
        ("https://[::1]:8443", "https://[::1]:8443", "::1"),
    ] {
        let address = endpoint::Address::parse(url).unwrap();
        assert_eq!((address.name.as_str(), address.host.as_str()), (name, host));
    }
}

#[test]
fn a_mistake_is_refused_with_its_field_and_without_secrets() {
    check(json!({}), "extenders: Invalid value: \"found 2 extenders implementing bind\"");
    check(json!({"filterverb": "f"}), "extenders[0]: unknown field `filterverb`");
    check(json!({"prioritizeVerb": "p"}), "extenders[0].weight: Invalid value: 0");
    check(json!({"filterVerb": "a b"}), "extenders[0].filterVerb: ");
    check(json!({"httpTimeout": "-1s"}), "extenders[0].httpTimeout: must not");
    check(json!({"httpTimeout": "soon"}), "extenders[0].httpTimeout: time: invalid");
    check(json!({"managedResources": [{"name": GPU}]}), "extenders[1].managedResources[0].name: ");
    for name in ["cpu", "kubernetes.io/x", "requests.example.com/x", "example.com/a b"] {
        check(json!({"managedResources": [{"name": name}]}), "extenders[0].managedResources[0].name: ");
    }
    for url in ["", "h:80", "ftp://h", "http://h:99999", "http://h/?secret", "http://u:1/secret@h", "http://secret%@h"]
    {
        check(json!({"urlPrefix": url}), "extenders[0].urlPrefix: ");
    }
    let folder = tempfile::tempdir().unwrap();
    for (tls, want) in [
        (json!({"keyData": "secret!"}), "keyData is not base64"),
        (json!({"keyData": "c2VjcmV0"}), "a client certificate and its key"),
        (json!({"certData": "c2VjcmV0", "keyData": "c2VjcmV0"}), "keyFile or keyData holds no key"),
        (json!({"caData": "c2VjcmV0"}), "caFile or caData holds no certificate"),
        (json!({"caData": "c2VjcmV0", "insecure": true}), "insecure cannot"),
        (json!({"caFile": folder.path().join("none")}), "caFile cannot be read"),
        (json!({"serverName": "a b"}), "serverName"),
    ] {
        check(json!({"tlsConfig": tls}), &format!("extenders[0].tlsConfig: {want}"));
    }
}
