//! Bounds the memory of the objects that concurrent writes decode.
//!
//! Three bytes of a body can become kilobytes in memory, so the budget for bodies does not bound it. A write with many
//! values therefore waits for its turn while it is still encoded.

use pintle_api::codec::{Encoding, Outline};
use pintle_api::limits::VALUES_MAX;
use serde::de::IgnoredAny;

use crate::auth::authz::node::NODES_GROUP;
use crate::fair_queue::{FairQueue, Turn};
use crate::storage::watch_cache::Object;
use crate::types::UserInfo;
use crate::{cpu_queue, limits};

/// The encoded size of the smallest value: `0,` in JSON and YAML, or an empty message in protobuf.
const VALUE_BYTES_MIN: usize = 2;

pub(crate) struct DecodedBudget {
    tenants: FairQueue,
    /// Status updates must not wait for tenants.
    nodes: FairQueue,
}

impl DecodedBudget {
    pub fn new() -> Self {
        Self { tenants: FairQueue::new(limits::DECODED_VALUES), nodes: FairQueue::new(limits::DECODED_VALUES) }
    }

    /// Waits until the user may decode that many values. The control plane is bounded by its worker counts instead.
    pub async fn reserve(&self, user: &UserInfo, values: usize) -> Option<Turn<'_>> {
        if values < limits::DECODED_CHARGED_FROM || cpu_queue::is_control_plane(user) {
            return None;
        }
        let queue = if user.in_group(NODES_GROUP) { &self.nodes } else { &self.tenants };
        Some(queue.weighted_turn(user, values).await)
    }
}

/// Estimates the values that a body yields, without decoding it.
pub(crate) fn values_of_body(media_type: &str, body: &[u8]) -> usize {
    let by_size = body.len() / VALUE_BYTES_MIN;
    if matches!(Encoding::of_media_type(media_type), Some(Encoding::Protobuf)) {
        return values_of_protobuf(body).min(by_size);
    }
    if media_type == "application/json-patch+json" && may_copy(body) {
        return VALUES_MAX;
    }
    // Most clients send JSON for a server-side apply, although its media type is YAML.
    if media_type.ends_with("json") || serde_json::from_slice::<IgnoredAny>(body).is_ok() {
        return Outline::of(body).values;
    }

    let may_have_aliases = body.contains(&b'&') && body.contains(&b'*');
    if may_have_aliases { VALUES_MAX } else { by_size }
}

/// Counts the bytes that may be the length of a short field, or open embedded JSON, and adds the long fields that fit.
fn values_of_protobuf(body: &[u8]) -> usize {
    const LONG_FIELD_BYTES: u8 = 16;

    let short = body.iter().filter(|byte| matches!(**byte, ..LONG_FIELD_BYTES | b'{' | b'[')).count();
    short + body.len() / usize::from(LONG_FIELD_BYTES)
}

/// Whether a JSON patch may have a `copy`, which can double the object. Its letters may be escaped.
fn may_copy(patch: &[u8]) -> bool {
    patch.windows(5).any(|text| matches!(text, b"\"copy" | br"\u006" | br"\u007"))
}

/// The values of a stored object, which even the smallest patch decodes. Small objects are not worth counting.
pub(crate) fn values_of_object(object: &Object) -> usize {
    if object.size() < limits::DECODED_CHARGED_FROM * VALUE_BYTES_MIN {
        return 0;
    }
    Outline::of(&object.text(false)).values
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn decoded_values_stop_exactly_at_their_limit() {
        let budget = DecodedBudget::new();
        let reserve = |name: &str, group: &str, values| {
            let user = UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() };
            budget.reserve(&user, values).now_or_never()
        };
        let small = limits::DECODED_CHARGED_FROM;

        let first = reserve("a", "dev", limits::DECODED_VALUES / 2 - small - 1);
        assert_eq!(
            [small, small + 1, small + 2].map(|values| reserve("a", "dev", values).is_some()),
            [true, true, false]
        );

        let _largest = reserve("b", "dev", usize::MAX).expect("another tenant does not wait");
        let _rest = reserve("a", "dev", small + 1);
        assert!(reserve("c", "dev", small).is_none());
        assert!(reserve("a", "dev", small - 1).is_some());
        assert!(reserve("system:node:n", NODES_GROUP, small).is_some());

        drop(first);
        assert!(reserve("c", "dev", small).is_some());
    }

    #[test]
    fn bodies_that_can_expand_are_charged_exactly_at_the_limit() {
        for (media_type, body, values) in [
            ("application/json", r#"{"a":[{},{}],"b":"x,y,z"}"#, 5),
            ("application/apply-patch+yaml", r#"{"a":"&x *x"}"#, 2),
            ("application/apply-patch+yaml", "{a: &x [1], b: *x}", VALUES_MAX),
            ("application/yaml", "a: [1,2]", 4),
            ("application/vnd.kubernetes.protobuf", "k8s\0\x12\0\x12\0\x12\0", 4),
            ("application/json-patch+json", r#"[{"op":"add"}]"#, 3),
            ("application/json-patch+json", r#"[{"op":"copy"}]"#, VALUES_MAX),
            ("application/json-patch+json", r#"[{"op":"c\u006fpy"}]"#, VALUES_MAX),
        ] {
            assert_eq!(values_of_body(media_type, body.as_bytes()), values, "{body}");
        }
    }
}
