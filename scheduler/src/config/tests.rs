//! Tests from configuration files to the resulting plugin order or error.

use std::cmp::Ordering;

use super::*;
use crate::framework::{CycleState, Plugin, Points, Precedence, QueueSort};
use crate::queue::Waiting;
use crate::state::{NodeInfo, PodInfo};

const HEAD: &str = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";

/// A plugin that is off by default, sorts the queue and has precedence.
struct Sorter;

impl Plugin for Sorter {
    fn name(&self) -> &'static str {
        "Sorter"
    }
}

impl QueueSort for Sorter {
    fn compare(&self, _: &Waiting, _: &Waiting) -> Ordering {
        Ordering::Equal
    }
}

impl Precedence for Sorter {
    fn outranks(&self, _: &PodInfo, _: &PodInfo) -> bool {
        false
    }
}

/// Builds `profiles` from a few of the real plugins, [`Sorter`], and ImageLocality as one that is off and weighs 7.
fn few(profiles: &str) -> Result<Setup, String> {
    let real = ["PrioritySort", "TaintToleration", "NodeAffinity", "NodePorts", "InterPodAffinity", "DefaultBinder"];
    let mut rows: Vec<Row> = PLUGINS.iter().filter(|row| real.contains(&row.name)).copied().collect();
    rows.push(Row::off("ImageLocality", 7, crate::plugins::ImageLocality::build));
    rows.push(Row::off("Sorter", 1, |_, _| {
        Ok(Points { queue_sort: Some(Arc::new(Sorter)), precedence: Some(Arc::new(Sorter)), ..Points::default() })
    }));
    let document = decode(&format!("profiles: {profiles}"))?;
    Configuration { document, extenders: Value::Null }.build_from(&rows, &Sources::default(), None)
}

fn with(plugins: &str) -> Arc<Profile> {
    few(&format!("[{{plugins: {{{plugins}}}}}]")).expect("valid").profiles.remove(0)
}

fn names<P: Plugin + ?Sized>(plugins: &[Arc<P>]) -> String {
    plugins.iter().map(|plugin| plugin.name()).collect::<Vec<_>>().join(" ")
}

fn weights(profile: &Profile) -> String {
    profile.score.iter().map(|(weight, plugin)| format!("{}:{weight}", plugin.name())).collect::<Vec<_>>().join(" ")
}

fn setup(text: &str) -> Setup {
    Configuration::parse(text).and_then(|file| file.build(&Sources::default())).expect("valid")
}

#[track_caller]
fn refused(body: &str, want: &str) {
    assert_eq!(Configuration::parse(&format!("{HEAD}{body}")).expect_err("wrong"), want);
}

#[test]
fn the_default_has_one_profile_whose_plugins_are_named_as_their_rows() {
    let Setup { profiles, backoff } = Configuration::default().named("mine").build(&Sources::default()).expect("valid");
    assert_eq!((profiles.len(), &*profiles[0].scheduler_name, profiles[0].percentage), (1, "mine", None));
    assert_eq!(backoff, (Duration::from_secs(1), Duration::from_secs(10)));
    let filters =
        "NodeUnschedulable NodeName TaintToleration NodeAffinity NodePorts NodeResourcesFit VolumeRestrictions";
    assert!(names(&profiles[0].filter).starts_with(filters));
    assert!(weights(&profiles[0]).starts_with("TaintToleration:3 NodeAffinity:2 NodeResourcesFit:1"));
    assert_eq!(setup(HEAD).profiles[0].scheduler_name, "default-scheduler");
    for row in PLUGINS.iter().filter(|row| row.is_default) {
        let points = (row.build)(&Value::Null, &Sources::default()).expect("needs no arguments");
        let own = [points.filter.map(|plugin| plugin.name()), points.score.map(|plugin| plugin.name())];
        assert!(own.into_iter().flatten().all(|name| name == row.name), "{}", row.name);
    }
}

#[test]
fn plugins_are_ordered_and_weighed_as_upstream_merges_them() {
    for (plugins, want) in [
        ("", "TaintToleration:3 NodeAffinity:2 InterPodAffinity:2"),
        (
            "multiPoint: {enabled: [{name: NodeAffinity, weight: 9}]}",
            "TaintToleration:3 NodeAffinity:9 InterPodAffinity:2",
        ),
        ("multiPoint: {enabled: [{name: NodeAffinity}]}", "TaintToleration:3 NodeAffinity:1 InterPodAffinity:2"),
        (
            "multiPoint: {disabled: [{name: TaintToleration}], enabled: [{name: TaintToleration}]}",
            "NodeAffinity:2 InterPodAffinity:2 TaintToleration:1",
        ),
        (
            "score: {enabled: [{name: ImageLocality}, {name: InterPodAffinity, weight: 5}]}",
            "InterPodAffinity:5 TaintToleration:3 NodeAffinity:2 ImageLocality:7",
        ),
        (
            "score: {disabled: [{name: TaintToleration}], enabled: [{name: TaintToleration, weight: 4}]}",
            "NodeAffinity:2 InterPodAffinity:2 TaintToleration:4",
        ),
        (
            "score: {disabled: [{name: '*'}], enabled: [{name: ImageLocality}, {name: NodeAffinity}]}",
            "ImageLocality:7 NodeAffinity:1",
        ),
        ("multiPoint: {disabled: [{name: '*'}], enabled: [{name: PrioritySort}, {name: DefaultBinder}]}", ""),
    ] {
        assert_eq!(weights(&with(plugins)), want, "{plugins}");
    }
    assert_eq!(
        names(&with("filter: {disabled: [{name: NodeAffinity}, {name: EBSLimits}]}").filter),
        "TaintToleration NodePorts InterPodAffinity"
    );
}

#[test]
fn a_filter_or_score_keeps_the_step_that_prepares_it() {
    let off = "{disabled: [{name: '*'}]}";
    let profile = with(&format!("preFilter: {off}, preScore: {off}, filter: {{disabled: [{{name: NodeAffinity}}]}}"));
    assert_eq!([names(&profile.pre_filter), names(&profile.pre_score)], ["InterPodAffinity"; 2]);
}

#[test]
fn plugins_may_be_named_at_all_of_upstreams_points() {
    let enabled =
        |names: &[&str]| json!({"enabled": names.iter().map(|name| json!({"name": name})).collect::<Value>()});
    let pre_filter = ["NodeAffinity", "NodePorts", "NodeResourcesFit", "VolumeRestrictions", "VolumeZone"];
    let pre_score = ["TaintToleration", "NodeAffinity", "NodeResourcesFit", "NodeResourcesBalancedAllocation"];
    let plugins = json!({"preFilter": enabled(&pre_filter), "preScore": enabled(&pre_score), "placementScore": {}});
    let profile = setup(&format!("{HEAD}profiles: [{{plugins: {plugins}}}]")).profiles.remove(0);
    assert!(names(&profile.pre_filter).starts_with("NodeAffinity VolumeRestrictions VolumeZone"));
}

#[test]
fn one_plugin_sorts_the_queue_for_all_profiles() {
    let sorter = "multiPoint: {enabled: [{name: Sorter}]}";
    let profile = with(sorter);
    assert_eq!([profile.queue_sort.name(), &names(&profile.precedence)], ["Sorter"; 2]);
    let profile = with(&format!("{sorter}, queueSort: {{disabled: [{{name: Sorter}}]}}"));
    assert_eq!([profile.queue_sort.name(), &names(&profile.precedence)], ["PrioritySort", "Sorter"]);
    assert!(with("").precedence.is_empty());
    let error = |profiles: &str| few(profiles).err().expect("wrong");
    assert!(error("[{plugins: {queueSort: {enabled: [{name: Sorter}]}}}]").ends_with("but got 2"));
    let differing = error(&format!("[{{schedulerName: a}}, {{schedulerName: b, plugins: {{{sorter}}}}}]"));
    assert!(differing.starts_with("profiles[1].plugins.queueSort: Invalid value: \"Sorter\": must be the same"));
    let args = |name| {
        format!(
            "{{schedulerName: {name}, plugins: {{{sorter}}}, pluginConfig: [{{name: Sorter, args: {{x: {name}}}}}]}}"
        )
    };
    assert!(error(&format!("[{}, {}]", args("a"), args("b"))).ends_with("with the same args"));
}

#[test]
fn a_profile_has_its_own_percentage_or_that_of_the_file() {
    let Setup { profiles, backoff } = setup(&format!(
        "{HEAD}percentageOfNodesToScore: 30.0\npodInitialBackoffSeconds: 2\npodMaxBackoffSeconds: 60\nparallelism: 4\n\
         leaderElection: {{leaderElect: false}}\nclientConnection: {{qps: 5.5}}\nenableProfiling: true\n\
         profiles: [{{schedulerName: a}}, {{schedulerName: b, percentageOfNodesToScore: 0}}]"
    ));
    assert_eq!([profiles[0].percentage, profiles[1].percentage], [Some(30), Some(0)]);
    assert_eq!(backoff, (Duration::from_secs(2), Duration::from_secs(60)));
}

#[test]
fn fields_without_effect_are_reported() {
    let ignored = |body: &str| {
        let file = Configuration::parse(&format!("{HEAD}{body}")).expect("valid");
        file.ignored_fields().expect("valid").join(" ")
    };
    assert_eq!(ignored("percentageOfNodesToScore: 30"), "");
    assert_eq!(ignored("parallelism: 4\nleaderElection: {leaderElect: false}"), "parallelism leaderElection");
    assert_eq!(
        ignored("profiles: [{pluginConfig: [{name: VolumeBinding, args: {bindTimeoutSeconds: 5}}]}]"),
        "profiles[0].pluginConfig[0].args.bindTimeoutSeconds"
    );
}

#[test]
fn tls_settings_of_an_extender_need_an_https_url() {
    for (setting, field) in [("enableHTTPS: true", "enableHTTPS"), ("tlsConfig: {caFile: /ca.pem}", "tlsConfig")] {
        refused(
            &format!("extenders: [{{urlPrefix: 'http://extender.example', filterVerb: f, {setting}}}]"),
            &format!("extenders[0].{field}: has no effect unless urlPrefix begins with https://"),
        );
    }
}

#[test]
fn mistakes_are_refused_with_their_path() {
    refused("profile: []", "profile: unknown field");
    refused("parallelism: 1.5", "parallelism: must be an integer of 32 bits");
    refused("profiles: {}", "profiles: must be a list");
    refused("profiles: [3]", "profiles[0]: must be an object");
    refused("leaderElection: {elect: true}", "leaderElection.elect: unknown field");
    refused(
        "percentageOfNodesToScore: 101",
        "percentageOfNodesToScore: Invalid value: 101: not in valid range [0-100]",
    );
    refused("podInitialBackoffSeconds: 0", "podInitialBackoffSeconds: Invalid value: 0: must be greater than 0");
    refused("podMaxBackoffSeconds: 86401", "podMaxBackoffSeconds: Invalid value: 86401: must be at most 86400");
    refused(
        "podInitialBackoffSeconds: 11",
        "podMaxBackoffSeconds: Invalid value: 10: must be greater than or equal to PodInitialBackoffSeconds",
    );
    refused("profiles: [{schedulerName: a}, {}]", "profiles[1].schedulerName: Required value");
    refused("profiles: [{schedulerName: a}, {schedulerName: a}]", "profiles[1].schedulerName: Duplicate value: \"a\"");
    refused(&format!("profiles: [{}]", "{},".repeat(65)), "profiles: Too many: 65: must have at most 64 items");
    for (plugins, want) in [
        ("scores: {}", "scores: unknown field"),
        ("score: {enabled: [{name: X}]}", "score.enabled[0].name: Invalid value: \"X\": plugin does not exist"),
        ("score: {disabled: [{name: X}]}", "score.disabled[0].name: Invalid value: \"X\": plugin does not exist"),
        (
            "score: {enabled: [{name: NodeName}]}",
            "score.enabled[0].name: Invalid value: \"NodeName\": does not extend score",
        ),
        (
            "filter: {enabled: [{name: NodeName}, {name: NodeName}]}",
            "filter.enabled[1].name: Duplicate value: \"NodeName\"",
        ),
        (
            "score: {enabled: [{name: NodeAffinity, weight: 3000000000}]}",
            "score.enabled[0].weight: must be an integer of 32 bits",
        ),
        (
            "bind: {disabled: [{name: '*'}]}",
            "bind: at least one bind plugin is needed for profile with scheduler name \"default-scheduler\"",
        ),
    ] {
        refused(&format!("profiles: [{{plugins: {{{plugins}}}}}]"), &format!("profiles[0].plugins.{want}"));
    }
    for (config, want) in [
        ("{name: NodeName, args: {a: 1}}", "[0].args.a: unknown field"),
        ("{name: NodeName, args: []}", "[0].args: must be an object"),
        ("{name: NodeName}, {name: NodeName}", "[1].name: Duplicate value: \"NodeName\""),
        (
            "{name: NodeAffinity, args: {kind: X}}",
            "[0].args.kind: Unsupported value: \"X\": supported values: \"NodeAffinityArgs\"",
        ),
        (
            "{name: InterPodAffinity, args: {hardPodAffinityWeight: 101}}",
            "[0].args.hardPodAffinityWeight: Invalid value: 101: not in valid range [0, 100]",
        ),
    ] {
        // Also if the plugin does not run.
        for plugins in ["{}", "{multiPoint: {disabled: [{name: NodeName}, {name: InterPodAffinity}]}}"] {
            let body = format!("profiles: [{{plugins: {plugins}, pluginConfig: [{config}]}}]");
            refused(&body, &format!("profiles[0].pluginConfig{want}"));
        }
    }
    let old = Configuration::parse(&HEAD.replace("/v1", "/v1beta3")).expect_err("old");
    assert!(old.starts_with("apiVersion: Unsupported value"), "{old}");
}

#[test]
fn files_are_read_as_people_save_them() {
    let yaml = format!("{HEAD}profiles:\n  - schedulerName: mine # ours\n    plugins:\n    pluginConfig:\n");
    let json = format!("{:#}", decode(&yaml).expect("valid"));
    for text in [
        format!("\u{feff}{yaml}"),
        yaml.replace('\n', "\r\n"),
        yaml.replace('\n', "  \n\n"),
        format!("# title\n---\n{yaml}---\n# end\n"),
        format!("%YAML 1.2\n---\n{yaml}...\n"),
        format!("\u{feff}{}", json.replace("  ", "\t").replace('\n', "\r\n")),
        json,
    ] {
        assert_eq!(setup(&text).profiles[0].scheduler_name, "mine", "{text:?}");
    }
}

#[test]
fn broken_and_huge_files_are_refused() {
    let level = |at: usize| format!("a{}: &a{} [{}]\n", at + 1, at + 1, format!("*a{at}, ").repeat(10));
    let bomb = format!("a0: &a0 x\n{}", (0..9).map(level).collect::<String>());
    for (text, want) in [
        (String::new(), "the file has no object"),
        ("[]".to_owned(), "the file has no object"),
        (format!("{HEAD}---\n{HEAD}"), "the file has 2 documents"),
        (format!("{HEAD}parallelism: 1\nparallelism: 2"), "the file is neither"),
        ("[".repeat(100_000), "the file is neither"),
        (bomb, "the file is neither"),
        (format!("a: &a {}\nb: [{}]", "x".repeat(20_000), "*a, ".repeat(60)), "the file is neither"),
        (" ".repeat(FILE_BYTES + 1), "the file is larger"),
    ] {
        let error = Configuration::parse(&text).expect_err("wrong");
        assert!(error.starts_with(want), "{error}");
    }
}

#[test]
fn keys_of_extenders_are_never_shown() {
    let extenders = json!([{"tlsConfig": {"keyData": "c2VjcmV0"}}]);
    let file = Configuration { extenders, ..Configuration::default() };
    let broken = Configuration::parse(&format!("{HEAD}extenders:\n- tlsConfig: {{keyData: c2VjcmV0 ]\n"));
    let misplaced = Configuration::parse(&format!("{HEAD}profiles: c2VjcmV0"));
    let shown = format!("{file:?} {} {broken:?} {misplaced:?}", file.without_extenders());
    assert!(broken.is_err() && misplaced.is_err() && !shown.contains("c2VjcmV0"), "{shown}");
}

#[test]
fn resources_that_extenders_manage_stay_ignored_without_them() {
    let managed = "[{name: a.io/x, ignoredByScheduler: true}, {name: a.io/y}]";
    let text =
        format!("{HEAD}extenders: [{{urlPrefix: 'http://127.0.0.1:1', filterVerb: f, managedResources: {managed}}}]");
    let again = Configuration::parse(&text).expect("valid").without_extenders();
    let profile = setup(&again).profiles.remove(0);
    let container = json!({"name": "c", "resources": {"requests": {"a.io/x": "1", "a.io/y": "1"}}});
    let pod =
        PodInfo::new(Arc::new(serde_json::from_value(json!({"spec": {"containers": [container]}})).expect("pod")));
    let fit = profile.filter.iter().find(|plugin| plugin.name() == "NodeResourcesFit").expect("on");
    let rejection = fit.filter(&CycleState::default(), &pod, &NodeInfo::default()).expect_err("no room");
    assert_eq!(rejection.reasons[..], ["Too many pods", "Insufficient a.io/y"]);
    assert!(profile.extender.is_none());
}
