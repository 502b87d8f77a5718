//! Tests of the cache state after writes and after events age out.

use super::*;
use crate::storage::lister::PODS;
use serde_json::json;

#[test]
fn watch_of_unchanged_node_resumes_from_before_ring_buffer() {
    let slot = keys::slot(PODS.kind().expect("pods")).expect("stored");
    let mut state = State::filled(10, Vec::new());
    let mut write = |revision, key: &str, node: Option<&str>| {
        let tree = node.map(|node| json!({"metadata": {"name": "p"}, "spec": {"nodeName": node}}));
        let object = tree.and_then(|tree| Object::from_tree(slot, key, revision, tree).ok()).map(Arc::new);
        state.apply(revision, vec![Input { slot, key: key.into(), revision, object: Ok(object) }]);
    };
    write(11, "a/quiet", Some("quiet"));
    write(12, "a/gone", Some("emptied"));
    write(13, "a/gone", None);
    write(14, "a/busy", Some("busy"));
    assert_eq!([0, 3, 1].map(|most| state.age(most)), [true, false, true]);
    let kind = state.kind(slot).expect("pods");
    let first =
        |interest: Interest| (9..).find(|at| kind.since(*at, &interest).is_ok_and(|changes| changes.is_empty()));
    let nodes = ["quiet", "emptied", "busy", "new"].map(|node| first(Interest::Node(node.into())));
    assert_eq!(nodes, [11, 13, 14, 13].map(Some));
    assert_eq!(["a/quiet", "a/gone"].map(|key| first(Interest::Object(key.into()))), [11, 14].map(Some));
}

#[test]
fn old_objects_of_large_kind_use_little_memory_and_read_unchanged() {
    let slot = keys::slot(PODS.kind().expect("pods")).expect("stored");
    let env: Vec<_> = (0..40_u64).map(|at| json!({"name": format!("{:x}", at.wrapping_mul(u64::MAX / 97))})).collect();
    let pod = |number: usize| {
        let (name, revision) = (format!("p{}", number * 7919 % 100_003), number as i64 + 1);
        let tree = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name, "labels": {"é": name}},
            "spec": {"nodeName": "n", "containers": [{"env": env}]}});
        let object = Object::from_tree(slot, &format!("a/{name}"), revision, tree).expect("an object");
        let mut object = object.managed_by(if number.is_multiple_of(9) { "" } else { r#"[{"manager":"é"}]"# });
        object.stale = number.is_multiple_of(2);
        Arc::new(object)
    };
    let readings = |object: &Object| {
        let mut out = Vec::new();
        for managed in [false, true] {
            out.extend([object.text(managed), object.deleted_at(1 << 40).text(managed)].concat());
            object.write_metadata(managed, &mut out);
            object.write_untyped(managed, &mut out);
        }
        let label = object.label("é").map(str::to_owned);
        (out, object.managed_tree(), object.json().clone(), object.managers().to_owned(), object.stale, label)
    };
    let pods: Vec<_> = (0..4 * limits::PACKED_FROM).map(pod).collect();
    let mut written = State::filled(0, Vec::new());
    for pod in &pods {
        let (key, revision) = (pod.key.clone(), pod.revision);
        written.apply(revision, vec![Input { slot, key, revision, object: Ok(Some(Arc::clone(pod))) }]);
    }
    assert!(written.age(0));
    while !written.age(limits::AGED_AT_ONCE) {}
    for state in [written, State::filled(0, pods.clone())] {
        let kept = |pod: &Object| state.kind(slot).and_then(|kind| kind.objects.get(&pod.key)).expect("cached");
        assert!(pods.iter().all(|pod| kept(pod).managers_text() == pod.managers()));
        let (takes, whole) = pods.iter().fold((0, 0), |sum, pod| (sum.0 + kept(pod).takes(), sum.1 + pod.size()));
        assert!(takes * 5 < whole * 2, "{takes} of {whole}");
        pods.iter().step_by(97).for_each(|pod| assert_eq!(readings(kept(pod)), readings(pod)));
    }
}

#[test]
fn range_at_any_revision_in_ring_buffer_matches_past_state() {
    let slot = keys::slot(PODS.kind().expect("pods")).expect("stored");
    let interests =
        [Interest::All, Interest::Namespace("b".into()), Interest::Node("n1".into()), Interest::Object("b/2".into())];
    let parts = interests.iter().flat_map(|interest| {
        [None, Some("a/3"), Some("b/1"), Some("b/2"), Some("z")].map(|after| Part { interest, after })
    });
    let parts: Vec<Part<'_>> = parts.collect();
    let named = |objects: Vec<Arc<Object>>| -> Vec<_> {
        objects.iter().map(|object| (object.key.clone(), object.revision)).collect()
    };
    let (mut kind, mut past, mut seed) = (KindState::default(), Vec::new(), 7u64);
    for revision in 1..=150 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = format!("{}/{}", ["a", "b", "c"][(seed >> 33) as usize % 3], (seed >> 40) % 5);
        let tree = json!({"metadata": {"name": "p"}, "spec": {"nodeName": format!("n{}", (seed >> 50) % 2)}});
        let object = Object::from_tree(slot, &key, revision, tree).ok().filter(|_| seed >> 62 != 0);
        kind.apply(Input { slot, key: key.into(), revision, object: Ok(object.map(Arc::new)) });
        let mut all = kind.objects(&Interest::All, None);
        all.sort_by(|one, other| one.key.cmp(&other.key));
        past.push((revision, all));
    }
    (0..20).for_each(|_| kind.forget_oldest());
    for ((revision, all), part) in past.iter().flat_map(|then| parts.iter().map(move |part| (then, part))) {
        let expected = named(all.iter().filter(|object| part.holds(object)).cloned().collect());
        let expected = (*revision >= kind.floor).then_some(expected);
        assert_eq!(kind.count_at(part, *revision), expected.as_ref().map(Vec::len), "{revision} {part:?}");
        for most in [1, 3, usize::MAX] {
            let first = expected.as_ref().map(|all| all.iter().take(most).cloned().collect());
            assert_eq!(kind.objects_at(part, *revision, most).map(named), first, "{revision} {part:?} {most}");
        }
    }
}
