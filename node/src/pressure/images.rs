//! Image garbage collection.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_proto::cri_v1::Image;

use crate::images::PAUSE_IMAGE;
use crate::limits;
use crate::pod_spec::is_over;
use crate::runtime::{Runtime, RuntimeError, label};

/// When each image first appeared, and when it was last used.
#[derive(Debug, Default)]
pub struct Images(BTreeMap<String, ImageUse>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ImageUse {
    used: Option<Instant>,
    /// `None` if the image was present when the agent started.
    came: Option<Instant>,
}

/// The result of one garbage collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    pub bytes: u64,
    pub images: usize,
}

impl Images {
    /// Records which images are in use, and returns the removable ones.
    pub async fn record_use(&mut self, runtime: &dyn Runtime, pods: &[&Pod]) -> Result<Vec<Image>, RuntimeError> {
        let images = runtime.images().await?;
        let InUse { active, terminated } = in_use(runtime, pods).await?;
        // The images of terminated pods can be removed as soon as their containers are.
        self.note(&images, &active, clock::now());

        let used = &active | &terminated;
        Ok(images.into_iter().filter(|image| !used.contains(&image.id) && !is_kept(image)).collect())
    }

    fn note(&mut self, images: &[Image], used: &BTreeSet<String>, now: Instant) {
        let is_first = self.0.is_empty();
        self.0.retain(|id, _| images.iter().any(|image| image.id == *id));
        for image in images {
            let seen = self.0.entry(image.id.clone());
            let seen = seen.or_insert(ImageUse { used: None, came: (!is_first).then_some(now) });
            if used.contains(&image.id) {
                seen.used = Some(now);
            }
        }
    }

    /// Removes unused images, least recently used first, until `wanted` bytes are freed.
    pub async fn collect(&mut self, runtime: &dyn Runtime, pods: &[&Pod], wanted: u64) -> Result<Freed, RuntimeError> {
        let unused = self.record_use(runtime, pods).await?;
        let mut freed = Freed::default();
        for image in self.in_turn(unused, clock::now()) {
            if freed.bytes >= wanted {
                break;
            }
            match runtime.remove_image(&image.id).await {
                Ok(()) => freed = Freed { bytes: freed.bytes.saturating_add(image.size), images: freed.images + 1 },
                Err(error) => tracing::warn!(image = image.id, error = %Chain(&error), "unused image not removed"),
            }
        }
        Ok(freed)
    }

    /// Sorts by last use. Skips recent images, which may be for a container that is about to start.
    fn in_turn(&self, mut unused: Vec<Image>, now: Instant) -> Vec<Image> {
        let seen = |image: &Image| self.0.get(&image.id).copied();
        let is_old = |time: Option<Instant>| time.is_none_or(|time| now.duration_since(time) >= limits::IMAGE_AGE);
        unused.retain(|image| seen(image).is_some_and(|seen| is_old(seen.came) && is_old(seen.used)));
        unused.sort_by_key(seen);
        unused
    }
}

/// Whether an image is never removed: pinned ones and the pause image. No container lists that one, and an air-gapped
/// node could not pull it again.
fn is_kept(image: &Image) -> bool {
    let is_pause =
        |tag: &String| tag == PAUSE_IMAGE || tag.rsplit('/').next().is_some_and(|name| name.starts_with("pause:"));
    image.pinned || image.repo_tags.iter().any(is_pause)
}

/// Images in use, by the state of their pods.
#[derive(Default)]
struct InUse {
    active: BTreeSet<String>,
    terminated: BTreeSet<String>,
}

/// The images of all containers, also of those that have ended, and of volumes.
async fn in_use(runtime: &dyn Runtime, pods: &[&Pod]) -> Result<InUse, RuntimeError> {
    let (terminated, active): (Vec<&Pod>, Vec<&Pod>) = pods.iter().copied().partition(|pod| is_over(pod));
    let terminated: BTreeSet<&String> = terminated.iter().filter_map(|pod| pod.metadata.uid.as_ref()).collect();

    let mut used = InUse::default();
    for container in runtime.containers(None).await? {
        let is_terminated = container.labels.get(label::POD_UID).is_some_and(|uid| terminated.contains(uid));
        let images = if is_terminated { &mut used.terminated } else { &mut used.active };
        images.extend([container.image_ref, container.image_id, container.image.unwrap_or_default().image]);
    }

    let volumes = active.iter().flat_map(|pod| &pod.spec).flat_map(|spec| spec.volumes.iter().flatten());
    let mounted: BTreeSet<&String> = volumes.filter_map(|volume| volume.image.as_ref()?.reference.as_ref()).collect();
    for name in mounted {
        used.active.extend(runtime.image(name).await?.map(|image| image.id));
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn image(id: &str, tag: &str) -> Image {
        Image { id: id.to_owned(), repo_tags: vec![tag.to_owned()], size: 10, ..Image::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_not_used_for_the_longest_time_goes_first_and_new_images_stay() {
        let (mut images, began) = (Images::default(), clock::now());
        let mut here = vec![image("a", "a:1"), image("b", "b:1"), image("c", "c:1")];
        let used = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<BTreeSet<_>>();
        images.note(&here, &used(&["b"]), began);
        images.note(&here, &used(&["a"]), began + Duration::from_secs(60));
        here.push(image("d", "d:1"));
        let later = began + limits::IMAGE_AGE + Duration::from_secs(60);
        images.note(&here, &used(&[]), later);
        let turn =
            |now| images.in_turn(here.clone(), now).into_iter().map(|image| image.id).collect::<Vec<_>>().join("");
        assert_eq!(turn(began), "c", "the others were in use a moment ago");
        assert_eq!(turn(later), "cba");
        assert_eq!(turn(later + limits::IMAGE_AGE), "cdba");
    }

    #[test]
    fn the_image_of_sandboxes_is_kept() {
        assert!(is_kept(&image("a", PAUSE_IMAGE)) && is_kept(&image("a", "registry.k8s.io/pause:3.10")));
        assert!(is_kept(&Image { pinned: true, ..image("a", "a:1") }));
        assert!(!is_kept(&image("a", "example.com/pause/tool:1")));
    }
}
