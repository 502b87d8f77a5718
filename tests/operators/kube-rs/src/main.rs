//! An operator for poems: it writes each into a ConfigMap, says so in the status, and removes the ConfigMap before the
//! poem goes. The program defines the kind, runs the operator against the cluster of `KUBECONFIG`, and ends with an
//! error if a step goes wrong.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::Action;
use kube::runtime::finalizer::{Event, finalizer};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::{Controller, watcher};
use kube::{Api, Client, CustomResource, CustomResourceExt, Resource, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

const MANAGER: &str = "poems";

#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(group = "kube-rs.pintle.dev", version = "v1", kind = "Poem", namespaced, status = "PoemStatus")]
#[kube(shortname = "pm", category = "texts", selectable = ".spec.author")]
#[kube(printcolumn = r#"{"name":"Author","type":"string","jsonPath":".spec.author"}"#)]
struct PoemSpec {
    author: String,
    #[schemars(length(min = 1))]
    lines: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
struct PoemStatus {
    written: usize,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Finalizer(#[from] Box<kube::runtime::finalizer::Error<kube::Error>>),
}

async fn reconcile(poem: Arc<Poem>, client: Arc<Client>) -> Result<Action, Failure> {
    let namespace = poem.namespace().unwrap_or_default();
    let poems: Api<Poem> = Api::namespaced(Client::clone(&client), &namespace);
    let done = finalizer(&poems, "kube-rs.pintle.dev/written", poem, |event| async {
        match event {
            Event::Apply(poem) => write(&client, &poem).await,
            Event::Cleanup(poem) => remove(&client, &poem).await,
        }
    });
    done.await.map_err(|error| Failure::Finalizer(Box::new(error)))
}

async fn write(client: &Client, poem: &Poem) -> Result<Action, kube::Error> {
    let (namespace, name) = (poem.namespace().unwrap_or_default(), poem.name_any());
    let apply = PatchParams::apply(MANAGER).force();
    let mut written = ConfigMap::default();
    written.metadata.name = Some(name.clone());
    written.metadata.owner_references = poem.controller_owner_ref(&()).map(|owner| vec![owner]);
    written.data = Some([("text".to_owned(), poem.spec.lines.join("\n"))].into());
    Api::<ConfigMap>::namespaced(client.clone(), &namespace).patch(&name, &apply, &Patch::Apply(written)).await?;
    let status = json!({"apiVersion": Poem::api_version(&()), "kind": Poem::kind(&()), "status": PoemStatus { written: poem.spec.lines.len() }});
    Api::<Poem>::namespaced(client.clone(), &namespace).patch_status(&name, &apply, &Patch::Apply(status)).await?;
    Ok(Action::await_change())
}

async fn remove(client: &Client, poem: &Poem) -> Result<Action, kube::Error> {
    let written: Api<ConfigMap> = Api::namespaced(client.clone(), &poem.namespace().unwrap_or_default());
    match written.delete(&poem.name_any(), &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => {}
        other => drop(other?),
    }
    Ok(Action::await_change())
}

/// Looks until `holds` says so.
async fn eventually<F: Future<Output = Result<bool, kube::Error>>>(what: &str, holds: impl Fn() -> F) -> Result<()> {
    for _ in 0..600 {
        if holds().await.with_context(|| what.to_owned())? {
            println!("seen: {what}");
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    bail!("{what} did not happen")
}

async fn steps(client: Client) -> Result<()> {
    let poems: Api<Poem> = Api::default_namespaced(client.clone());
    let texts: Api<ConfigMap> = Api::default_namespaced(client);
    let poem = |lines: &[&str]| {
        Poem::new("first", PoemSpec { author: "nobody".into(), lines: lines.iter().map(|line| (*line).to_owned()).collect() })
    };
    let refused = poems.create(&PostParams::default(), &poem(&[])).await;
    ensure!(matches!(&refused, Err(kube::Error::Api(status)) if status.code == 422), "a poem without lines: {refused:?}");

    poems.create(&PostParams::default(), &poem(&["one", "two"])).await.context("create a poem")?;
    let text = |wanted: &'static str| {
        let texts = &texts;
        move || async move {
            let found = texts.get_opt("first").await?;
            Ok(found.and_then(|map| map.data?.get("text").cloned()).as_deref() == Some(wanted))
        }
    };
    eventually("the text is written", text("one\ntwo")).await?;
    eventually("the status says how many lines", || async {
        Ok(poems.get("first").await?.status.is_some_and(|status| status.written == 2))
    })
    .await?;
    let selected = poems.list(&kube::api::ListParams::default().fields("spec.author=nobody")).await?;
    ensure!(selected.items.len() == 1, "selected by author: {}", selected.items.len());

    texts.delete("first", &DeleteParams::default()).await?;
    eventually("what somebody removed is written again", text("one\ntwo")).await?;
    let lines = json!({"spec": {"lines": ["one", "two", "three"]}});
    poems.patch("first", &PatchParams::default(), &Patch::Merge(lines)).await.context("change the poem")?;
    eventually("a change is written", text("one\ntwo\nthree")).await?;

    poems.delete("first", &DeleteParams::default()).await?;
    eventually("the poem is gone", || async { Ok(poems.get_opt("first").await?.is_none()) }).await?;
    ensure!(texts.get_opt("first").await?.is_none(), "the text is still there after the finalizer");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::try_default().await?;
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let apply = PatchParams::apply(MANAGER).force();
    definitions.patch(Poem::crd_name(), &apply, &Patch::Apply(Poem::crd())).await.context("define poems")?;
    let established = await_condition(definitions.clone(), Poem::crd_name(), conditions::is_crd_established());
    tokio::time::timeout(Duration::from_secs(30), established).await.context("the kind is not established")??;

    let operator = Controller::new(Api::<Poem>::all(client.clone()), watcher::Config::default())
        .owns(Api::<ConfigMap>::all(client.clone()), watcher::Config::default())
        .run(
            reconcile,
            |_, error, _| {
                println!("again after an error: {error}");
                Action::requeue(Duration::from_secs(1))
            },
            Arc::new(client.clone()),
        )
        .for_each(|_| async {});
    tokio::select! {
        () = operator => bail!("the operator ended"),
        done = steps(client) => done?,
    }
    definitions.delete(Poem::crd_name(), &DeleteParams::default()).await.context("remove the kind")?;
    Ok(())
}
