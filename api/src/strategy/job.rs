//! Generates the selector of a Job, so that no two Jobs count each other's pods.

use serde_json::Value;

use crate::meta::Meta;
use crate::tree;

/// Makes the selector of a new job and labels its template to match. Call once the job has its uid.
///
/// A job with `manualSelector` brings a selector of its own. A job without labels gets those of its template.
pub fn select_own_pods(job: &mut Value) {
    if !tree::flag(job, "/spec/manualSelector") {
        generate_selector(job);
    }
    if tree::map(job, "/metadata/labels").is_none_or(|labels| labels.is_empty())
        && let Some(labels) = tree::at(job, "/spec/template/metadata/labels").cloned()
        && let Some(metadata) = tree::object(job, "metadata")
    {
        tree::set(metadata, "labels", labels);
    }
}

fn generate_selector(job: &mut Value) {
    let (name, uid) = (Meta::of(job).name().to_owned(), Meta::of(job).uid().to_owned());
    let Some(spec) = tree::object(job, "spec") else { return };
    let labels = tree::object(spec, "template")
        .and_then(|template| tree::object(template, "metadata"))
        .and_then(|metadata| tree::object(metadata, "labels"));
    if let Some(labels) = labels {
        for (key, value) in [
            ("batch.kubernetes.io/controller-uid", &uid),
            ("controller-uid", &uid),
            ("batch.kubernetes.io/job-name", &name),
            ("job-name", &name),
        ] {
            // Keep the user's value; validation rejects it if it belongs to another Job.
            tree::set_default(labels, key, value.as_str());
        }
    }
    if let Some(wanted) = tree::object(spec, "selector").and_then(|selector| tree::object(selector, "matchLabels")) {
        tree::set_default(wanted, "batch.kubernetes.io/controller-uid", uid.as_str());
    }
}
